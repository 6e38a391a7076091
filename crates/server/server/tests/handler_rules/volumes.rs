//! When a volume will be full, where its backups are, and what plans say about it.

use holdfast_resources_apps::{
    manifest_diff::filled_volumes,
    volumes::{store_check::is_on_local_disk, to_api::full_at, warnings::of_scale, without_volume},
};
use holdfast_types::{ByteSize, Name, Timestamp, manifest::Manifest, volume::Usage};
use std::{collections::BTreeMap, path::Path};

#[test]
fn only_growing_volume_has_projected_full_date() {
    let at = |free: u64, growth: Option<u64>| {
        let free = ByteSize::from_bytes(free);
        let growth_per_day = growth.map(ByteSize::from_bytes);
        full_at(&Usage { free, growth_per_day, ..Usage::default() }, Timestamp::from_ms(0))
    };
    assert_eq!(at(300, Some(200)), Some(Timestamp::from_ms(36 * 3600 * 1000)));
    assert_eq!([at(300, None), at(300, Some(0)), at(u64::MAX, Some(1))], [None; 3]);
}

fn with_folder(content: &str, volume_path: &str) -> Manifest {
    let text = format!(
        "app = 'shop'\n[processes.web]\nfolders = [{{ path = '/site' }}]\n\
         files = [{{ path = '/site/index.html', content = '{content}' }}]\n\
         [[volumes]]\nname = 'site'\nprocess = 'web'\npath = '{volume_path}'\nsize = '1Gi'\n"
    );
    toml::from_str(&text).expect("a manifest")
}

#[test]
fn change_of_a_folder_that_filled_a_volume_is_reported() {
    assert_eq!(filled_volumes::warnings(&with_folder("one", "/site"), &with_folder("two", "/site")).len(), 1);
    assert!(filled_volumes::warnings(&with_folder("one", "/site"), &with_folder("one", "/site")).is_empty());
    assert!(filled_volumes::warnings(&with_folder("one", "/data"), &with_folder("two", "/data")).is_empty());
}

#[test]
fn folder_that_fills_a_volume_is_detached_with_it() {
    let parse = |text: &str| toml::from_str::<Manifest>(text).expect("a manifest");
    let before = parse(
        "app = 'shop'\n[processes.web]\nfolders = [{ path = '/data' }, { path = '/site' }]\n\
         files = [{ path = '/data/rows', content = 'old' }, { path = '/site/page', content = 'hi' }]\n\
         [[volumes]]\nname = 'data'\nprocess = 'web'\npath = '/data'\nsize = '1Gi'\n",
    );
    let after = parse(
        "app = 'shop'\n[processes.web]\nfolders = [{ path = '/site' }]\n\
         files = [{ path = '/site/page', content = 'hi' }]\n",
    );
    assert_eq!(without_volume(&before, &"data".parse().expect("a name")), after);
    assert_eq!(without_volume(&before, &"other".parse().expect("a name")), before);
}

#[test]
fn second_disk_is_local_and_a_network_share_is_not() {
    let mounts = "/dev/sda1 / ext4 rw 0 0\n/dev/sdb1 /mnt/disk xfs rw 0 0\n\
                  nas:/backups /mnt/disk/my\\040nas nfs4 rw 0 0\n";
    assert!(is_on_local_disk(mounts, Path::new("/mnt/disk/store")));
    assert!(!is_on_local_disk(mounts, Path::new("/mnt/disk/my nas/store")));
}

#[test]
fn scaling_down_warns_once_of_the_volumes_that_are_left() {
    let text = "app = 'shop'\n[processes.db]\n[processes.web]\n\
                [[volumes]]\nname = 'data'\nprocess = 'db'\npath = '/data'\nsize = '1Gi'\n";
    let manifest: Manifest = toml::from_str(text).expect("a manifest");
    let counts =
        |count: u32| BTreeMap::from(["db", "web"].map(|it| (it.parse::<Name>().expect("a name"), count)));
    let warned = [0, 1, 3, 4].map(|now| of_scale(&manifest, &counts(3), &counts(now)).len());
    assert_eq!(warned, [0, 1, 0, 0]);
}
