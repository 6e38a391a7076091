//! The rounds of a move, from the volume `A` of one pool to the volume `B` of another.

use super::*;
use holdfast_types::volume::Storage;
use holdfast_volume_pool::{
    Original, RoundId, RoundImage,
    stream::{Header, TransferError},
};
use std::{
    os::unix::fs::MetadataExt,
    sync::atomic::{AtomicBool, Ordering},
};

const LAST: RoundId = RoundId(99);

/// A source with the mounted volume `A`, and a target.
struct Move {
    source: Pool,
    target: Pool,
    data: PathBuf,
    /// The planned size of `B`.
    size: ByteSize,
    source_host: Host,
    target_host: Host,
}

/// A round as it is sent.
struct Stream {
    header: Header,
    records: Vec<u8>,
}

impl Move {
    fn new(size: ByteSize) -> Self {
        Self::to(Host::new(), size)
    }

    fn to(target_host: Host, size: ByteSize) -> Self {
        let source_host = Host::new();
        let source = source_host.open();
        source.create(A, size).unwrap();
        let data = source.mount(A).unwrap();
        Self { source, target: target_host.open(), data, size, source_host, target_host }
    }

    fn running(&self, number: u64) -> RoundImage {
        self.source.snapshot_running(A, RoundId(number)).unwrap();
        RoundImage::Running(RoundId(number))
    }

    fn last(&self) -> RoundImage {
        self.source.snapshot(A, Snapshot::Round(LAST)).unwrap();
        RoundImage::LastSnapshot(LAST)
    }

    /// What the source sends for the present position of the target.
    fn stream(&self, image: RoundImage) -> Stream {
        let position = self.target.open_incoming(B, self.size).unwrap().position().unwrap();
        let outgoing = self.source.outgoing(A, image, position).unwrap();
        let mut records = Vec::new();
        outgoing.send(&mut records, |_| Ok(())).unwrap();
        Stream { header: outgoing.header, records }
    }

    fn receive(&self, stream: &Stream) -> Result<(), TransferError> {
        self.target.open_incoming(B, self.size)?.receive(&stream.header, &stream.records[..], |_| ())
    }

    fn send(&self, image: RoundImage) -> Stream {
        let stream = self.stream(image);
        self.receive(&stream).unwrap();
        stream
    }

    fn send_half(&self, image: RoundImage) {
        let mut stream = self.stream(image);
        stream.records.truncate(stream.records.len() / 2);
        assert!(matches!(self.receive(&stream), Err(TransferError::Link(_))));
    }

    fn assert_same(&self, image: RoundImage) {
        let sent = fs::read(self.source.round_path(A, image)).unwrap();
        assert!(sent == fs::read(self.target.incoming_path(B)).unwrap(), "{image:?} differs");
    }

    fn create(&self) -> Result<(), Error> {
        self.target.create_from_incoming(B, Original::Keep)
    }
}

fn text(letter: &str, mib: usize) -> String {
    letter.repeat(mib << 20)
}

fn overwrite_until_stopped(path: &Path, is_stopped: &AtomicBool) {
    let file = File::create(path).unwrap();
    let mut count = 0u64;
    while !is_stopped.load(Ordering::Relaxed) {
        count += 1;
        file.write_all_at(&count.to_le_bytes(), count * 37 % 256 * 4096).unwrap();
        file.sync_data().unwrap();
    }
}

#[test]
fn rounds_beside_a_writer_end_with_the_same_image() {
    let setup = Move::new(SMALL);
    let is_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| overwrite_until_stopped(&setup.data.join("file"), &is_stopped));
        let rounds = scope.spawn(|| (1..=5).for_each(|number| drop(setup.send(setup.running(number)))));
        let ended = rounds.join();
        is_stopped.store(true, Ordering::Relaxed);
        ended.unwrap();
    });
    assert!(matches!(setup.create(), Err(Error::NotFound(_))), "only the last round makes a volume");

    let last = setup.last();
    assert_eq!(setup.send(last).header.round.base, Some(RoundId(5)));
    setup.create().unwrap();
    let moved = setup.target.mount(B).unwrap();
    assert!(fs::read(moved.join("file")).unwrap() == fs::read(setup.data.join("file")).unwrap());
    write_synced(&moved, "later", "text");
    setup.assert_same(last);
}

#[test]
fn holes_zeros_and_deleted_data_are_not_sent() {
    let setup = Move::new(ByteSize::from_mib(64));
    write_synced(&setup.data, "deleted", &text("a", 4));
    write_synced(&setup.data, "deleted later", &text("b", 4));
    write_synced(&setup.data, "zeros", &text("\0", 4));
    fs::remove_file(setup.data.join("deleted")).unwrap();
    let first = setup.send(setup.running(1));
    assert!((4 << 20..5 << 20).contains(&first.records.len()), "{}", first.records.len());

    // A backup trims the volume between two rounds.
    fs::remove_file(setup.data.join("deleted later")).unwrap();
    setup.source.snapshot(A, Snapshot::Backup).unwrap();
    let second = setup.running(2);
    assert!(setup.send(second).records.len() < 1 << 20);
    setup.assert_same(second);
    assert!(fs::metadata(setup.target.incoming_path(B)).unwrap().blocks() * 512 < MIB);
}

#[test]
fn interrupted_round_resumes_after_both_hosts_reboot() {
    let mut setup = Move::new(SMALL);
    setup.send(setup.running(1));
    write_synced(&setup.data, "file", &text("a", 4));
    let last = setup.last();
    setup.send_half(last);
    assert!(matches!(setup.create(), Err(Error::NotFound(_))));

    setup.source = setup.source_host.reboot();
    setup.target = setup.target_host.reboot();
    let rest = setup.send(last);
    assert!(rest.header.skipped > MIB && rest.records.len() < 3 << 20, "{:?}", rest.header);
    setup.assert_same(last);
}

#[test]
fn round_is_applied_only_to_its_base() {
    let setup = Move::new(SMALL);
    setup.send(setup.running(1));
    write_synced(&setup.data, "file", &text("a", 2));
    let second = setup.running(2);
    fs::remove_file(setup.data.join("file")).unwrap();
    let third = setup.running(3);
    let based_on_first = setup.stream(third);

    // The image is now neither the first round nor the second.
    setup.send_half(second);
    assert!(matches!(setup.receive(&based_on_first), Err(TransferError::Invalid(_))));
    assert_eq!(setup.send(third).header.round.base, None);
    setup.assert_same(third);

    // The source has lost the base.
    setup.source.retain_rounds(A, &[]).unwrap();
    let fourth = setup.running(4);
    assert_eq!(setup.send(fourth).header.round.base, None);
    setup.assert_same(fourth);
}

#[test]
fn image_may_be_shorter_than_planned_but_not_longer() {
    let mut setup = Move::new(ByteSize::from_mib(32));
    let last = setup.last();
    setup.size = SMALL;
    assert!(matches!(setup.receive(&setup.stream(last)), Err(TransferError::TooLarge { .. })));

    setup.size = ByteSize::from_mib(48);
    setup.send(last);
    setup.create().unwrap();
    setup.assert_same(last);
    assert_eq!(setup.target.usage(B).unwrap().size, ByteSize::from_mib(32));
}

#[test]
fn damage_is_refused_and_a_guests_image_is_not_parsed() {
    let setup = Move::new(SMALL);
    setup.source.close(A).unwrap();
    let image = File::options().write(true).open(setup.source.image_path(A)).unwrap();
    image.write_all_at(&[0xff; 64 << 10], 4096).unwrap();
    image.sync_all().unwrap();
    setup.send(RoundImage::LastInPlace(RoundId(1)));
    assert!(matches!(setup.create(), Err(Error::Damaged(_))));
    assert!(setup.target.volumes().unwrap().is_empty());

    // A later round without the mark does not remove it.
    let mut stream = setup.stream(RoundImage::LastInPlace(RoundId(2)));
    stream.header.is_marked = true;
    setup.receive(&stream).unwrap();
    setup.send(RoundImage::LastInPlace(RoundId(3)));
    setup.create().unwrap();
    assert!(setup.target.is_marked(B) && !setup.target.is_mounted(B));
}

#[test]
fn only_the_last_round_has_the_wal_with_what_slots_hold() {
    let setup = Move::new(ByteSize::from_mib(1024));
    // The last checkpoint is in the third segment.
    let control_dir = setup.data.join(holdfast_types::database::DATA_DIR).join("global");
    fs::create_dir_all(&control_dir).unwrap();
    fs::write(control_dir.join("pg_control"), [(3 * 16 * MIB).to_le_bytes(); 6].as_flattened()).unwrap();
    setup.source.arrange(A, Storage::PlainWal).unwrap();
    setup.source.mount(A).unwrap();
    let wal = setup.source.data_dir(Image::Wal(A));
    for number in [2, 3] {
        let segment = vec![(number * 16 * MIB).to_le_bytes(); 1 << 17];
        fs::write(wal.join(format!("00000001{number:016X}")), segment.as_flattened()).unwrap();
    }

    assert!(setup.send(setup.running(1)).records.len() < 1 << 20);
    setup.send(setup.last());
    setup.create().unwrap();
    assert_eq!(fs::read_dir(setup.target.data_dir(B).join("wal")).unwrap().count(), 2);
}

#[test]
fn plain_volume_is_sent_in_place_without_its_unwritten_room() {
    let setup = Move::new(SMALL);
    setup.source.arrange(A, Storage::Plain).unwrap();
    write_synced(&setup.source.mount(A).unwrap(), "file", &text("a", 1));
    assert!(setup.source.unsent(A, None).unwrap().bytes() >= MIB);

    setup.source.close(A).unwrap();
    let last = RoundImage::LastInPlace(LAST);
    assert!(setup.send(last).records.len() < 2 << 20);
    setup.assert_same(last);
}

#[test]
fn incoming_image_has_the_room_of_its_volume_once() {
    let size = ByteSize::from_mib(160);
    let setup = Move::to(Host::with_disk(400), size);
    let empty = setup.target.room().unwrap().bytes();
    let taken_mib = || (empty - setup.target.room().unwrap().bytes()) / MIB;
    write_synced(&setup.data, "file", &text("a", 4));

    setup.target.open_incoming(B, size).unwrap();
    assert!((155..175).contains(&taken_mib()), "{}", taken_mib());
    assert!(matches!(setup.target.open_incoming(A, size), Err(Error::NoRoom { .. })));
    setup.send(setup.last());
    setup.create().unwrap();
    assert!((155..175).contains(&taken_mib()), "{}", taken_mib());

    setup.target.delete(B).unwrap();
    assert!(!setup.target_host.dir().join("pool.img").exists());
}

#[test]
fn target_without_room_for_two_copies_still_gets_the_volume() {
    let setup = Move::to(Host::with_disk(400), ByteSize::from_mib(32));
    write_synced(&setup.data, "file", &text("a", 24));
    setup.send(setup.last());
    setup.target.open_incoming(A, setup.target.room().unwrap()).unwrap();

    assert!(matches!(setup.create(), Err(Error::NoRoom { .. })));
    setup.target.create_from_incoming(B, Original::Consume).unwrap();
    assert!(read(&setup.target.data_dir(B), "file") == text("a", 24));
}
