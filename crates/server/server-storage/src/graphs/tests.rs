use super::*;
use holdfast_server_core::fixtures::START;
use holdfast_types::DurationMs;
use std::{fs, ops::Range};
use tempfile::TempDir;

const HOST: Key = Key { owner: 1, series: Series::Host };

/// The end of a step of the finest tier, counted from a whole hour.
fn end_of(step: u64) -> Timestamp {
    let hour = START.as_ms() - START.as_ms() % GraphRange::Week.step_ms();
    Timestamp::from_ms(hour + (step + 1) * GraphRange::Hour.step_ms())
}

fn server() -> (TempDir, Graphs) {
    let dir = tempfile::tempdir().expect("a directory");
    let graphs = Graphs::new(dir.path().to_owned());
    (dir, graphs)
}

/// Step 7 has a peak of memory, and every other step uses one core.
fn feed(graphs: &Graphs, steps: Range<u64>) {
    for step in steps {
        let row = Row::new([if step == 7 { 900 } else { 100 }, 1000], vec![step % 2 * 1000]);
        graphs.0.store.append([(HOST, row)].into(), end_of(step)).expect("stored");
    }
}

/// The points that are no gaps.
fn points(graphs: &Graphs, range: GraphRange, now: Timestamp) -> Vec<Row> {
    let table = graphs.0.store.read(&Selection::One(HOST), range, now).expect("readable");
    table.series.into_values().flatten().flatten().collect()
}

#[test]
fn downsampling_keeps_peaks_and_averages_until_they_expire() {
    let (_dir, graphs) = server();
    feed(&graphs, 0..40);
    let seen = |range, now| -> Vec<(u64, u64, f64)> {
        points(&graphs, range, now).iter().map(|row| (row.samples, row.peaks[0], row.mean(0))).collect()
    };
    assert_eq!(seen(GraphRange::Hour, end_of(39)).len(), 40);
    assert_eq!(seen(GraphRange::Day, end_of(39)), [(30, 900, 0.5), (10, 100, 0.5)]);
    assert_eq!(seen(GraphRange::Week, end_of(39)), [(40, 900, 0.5)]);
    // The server was down meanwhile.
    for (days, week) in [(2, vec![(40, 900, 0.5)]), (8, Vec::new())] {
        let later = end_of(39).plus(DurationMs::from_secs(days * 86_400));
        graphs.0.store.append(Frame::new(), later).expect("stored");
        assert_eq!(seen(GraphRange::Week, later), week);
    }
}

#[test]
fn wrong_clock_deletes_only_what_new_frames_replace() {
    let (_dir, graphs) = server();
    feed(&graphs, 0..40);
    let count = || GraphRange::ALL.map(|range| points(&graphs, range, end_of(39)).len());
    let ahead = 8 * 8640;
    feed(&graphs, ahead..ahead + 10);
    assert_eq!(count(), [40, 2, 1]);
    feed(&graphs, ahead + 10..ahead + 370);
    assert_eq!(count(), [0, 2, 1]);
}

#[tokio::test]
async fn damaged_files_are_gaps_until_they_are_copied() {
    let (dir, damaged) = server();
    let (_dir, other) = server();
    feed(&damaged, 0..5);
    feed(&other, 0..5);
    for (index, entry) in fs::read_dir(dir.path()).expect("listed").flatten().take(3).enumerate() {
        let mut content = fs::read(entry.path()).expect("read");
        match index {
            0 => content.truncate(content.len() / 2),
            1 => content.fill(0),
            _ => content.iter_mut().skip(772).for_each(|byte| *byte ^= 1),
        }
        fs::write(entry.path(), content).expect("written");
    }
    assert_eq!(points(&damaged, GraphRange::Hour, end_of(4)).len(), 2);
    damaged.copy_from(|request| other.answer(request), end_of(4)).await.expect("copied");
    assert_eq!(points(&damaged, GraphRange::Hour, end_of(4)).len(), 5);
}

#[tokio::test]
async fn servers_agree_after_a_change_of_leader() {
    let (_old, old) = server();
    let (_new, new) = server();
    let now = end_of(34);
    // Both have a frame of step 19, and each downsamples its part of the same five minutes.
    feed(&old, 0..20);
    feed(&new, 19..35);
    old.0.store.append(Frame::new(), now).expect("stored");
    for (to, from) in [(&old, &new), (&new, &old)] {
        to.copy_from(|request| from.answer(request), now).await.expect("copied");
        to.0.store.append(Frame::new(), now).expect("stored");
    }
    assert_eq!(old.0.store.ids().expect("listed"), new.0.store.ids().expect("listed"));
    let day = points(&new, GraphRange::Day, now);
    assert_eq!(day.iter().map(|row| (row.samples, row.peaks[0])).collect::<Vec<_>>(), [(30, 900), (5, 100)]);
}
