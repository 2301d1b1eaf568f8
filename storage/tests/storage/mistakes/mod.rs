//! The real uploader, dropper, backup and restore on a bucket in memory, while operators make mistakes.
//!
//! `SNAKEPIT_SEED` sets the first seed, and `SNAKEPIT_ROUNDS` the number of seeds.

#![allow(
    clippy::print_stdout,
    reason = "a failed test shows its seed and its steps"
)]

mod bucket;
mod cluster;
mod world;

use std::io::ErrorKind;

use rand::RngExt as _;
use snakepit_machine::Value;
use snakepit_storage::base::Base;
use snakepit_storage::restore::Purpose;
use snakepit_storage::state_store::is_lost;

use self::world::World;
use crate::suite::{create, register};

const STEPS: usize = 40;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn step(world: &mut World) {
    let random = &mut world.random;
    let (kind, other) = (random.random_range(0..40), random.random_range(0..12));
    let [first, second] = [(); 2].map(|()| random.random::<bool>());
    println!("step {kind}");
    match kind {
        0..=13 => {
            world.write();
            world.upload(other < 3);
        }
        14..=15 => drop(world.fill()),
        16..=20 => {
            let target = world.cluster().leader().head().position * (other + 1) / 10;
            let node = usize::from(first) % world.cluster().nodes.len();
            println!("  dropped: {:?}", world.drop_events(node, target));
        }
        21..=22 => world.members[0].cluster.change_leader(),
        23..=27 => world.members.rotate_left(1),
        28..=29 => world.clone_disk(),
        30..=31 => {
            let purpose = if other < 9 {
                Purpose::Replace
            } else {
                Purpose::Beside
            };
            world.restore(usize::from(first) * 10 * other as usize, purpose, second);
        }
        32..=35 => {
            world.write();
            world.back_up(other < 2, other > 9, false);
        }
        36..=37 => world.lose(),
        _ => world.lose_and_recover(first),
    }
}

#[test]
fn no_mistake_makes_the_product_lose_events_or_report_a_false_success() {
    let first = setting("SNAKEPIT_SEED", 1);
    for seed in first..first + setting("SNAKEPIT_ROUNDS", 3) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| step(&mut world));
    }
}

/// A cluster whose nodes have dropped several segments.
fn with_dropped_events() -> World {
    let mut world = World::new(1);
    (0..2).for_each(|_| drop(world.fill()));
    (0..2).for_each(|node| assert!(world.drop_events(node, u64::MAX).unwrap() > 200));
    world
}

#[test]
fn only_a_flag_takes_the_archive_from_a_cluster_that_has_uploaded_since_the_restore() {
    for (purpose, is_live) in [
        (Purpose::Replace, true),
        (Purpose::Beside, true),
        (Purpose::Beside, false),
    ] {
        let mut world = World::new(1);
        world.fill();
        world.restore(0, purpose, false);
        if is_live {
            world.members.swap(0, 1);
            assert_eq!(world.fill(), Some(None));
            world.members.swap(0, 1);
        }
        assert_eq!(world.upload(false), None);
        assert_eq!(world.back_up(false, false, false).is_none(), is_live);
        assert_eq!(world.back_up(false, true, false), Some(None));
        assert_eq!(world.fill(), Some(None));
        world.members.swap(0, 1);
        assert_eq!(
            (world.fill(), world.back_up(false, false, false)),
            (None, None)
        );
    }
}

#[test]
fn a_cluster_that_has_lost_its_own_events_recognizes_a_fork_in_an_emptied_archive() {
    let mut world = World::new(1);
    world.clone_disk();
    (0..5).for_each(|_| drop(world.fill()));
    (0..2).for_each(|node| assert!(world.drop_events(node, u64::MAX).unwrap() > 800));
    world.archive.files().clear();
    world.empty_caches();
    world.members.swap(0, 1);
    (0..2).for_each(|_| assert_eq!(world.fill(), Some(None)));
    let position = world.folder().latest().unwrap().position;
    world.members.swap(0, 1);
    assert!(position > 256 && world.cluster().leader().chain_hash(position).is_err());
    assert_eq!(world.upload(false), None);
    assert!(world.back_up(false, true, false).is_some());
}

#[test]
fn new_events_are_saved_although_the_hash_of_the_last_dropped_one_is_lost() {
    for is_manual in [false, true] {
        let mut world = World::new(1);
        world.fill();
        // Now a segment ends with the base, so the restore drops all of its events but the last.
        world.back_up(false, false, false);
        world.upload(false);
        world.restore(0, Purpose::Replace, true);
        world.archive.files().clear();
        world.empty_caches();
        let state = world.cluster().leader();
        assert!(state.chain_hash(state.dropped()).is_err());
        match is_manual {
            true => world.back_up(false, false, false).unwrap(),
            false => world.upload(false).unwrap(),
        };
        world.restore(0, Purpose::Replace, false);
        let state = world.cluster().leader();
        assert_eq!(
            state.event(state.dropped()).unwrap_err().kind(),
            ErrorKind::NotFound
        );
        state.event(state.dropped() + 1).unwrap();
    }
}

#[test]
fn events_are_copied_again_although_their_tree_needs_lost_ones() {
    let mut world = World::new(1);
    for _ in 0..2 {
        world.write();
        world.back_up(false, false, false);
    }
    world.fill();
    let files = Vec::from_iter(world.folder().manifests().take(2).cloned());
    // The restore leaves only indexed segments in the archive.
    let is_kept = |name: &str| name.starts_with("events-1-") || !name.ends_with(".index");
    world.archive.files().retain(|name, _| is_kept(name));
    world.restore(0, Purpose::Replace, true);
    for file in &files {
        world.archive.files().remove(&file.file);
    }
    world.empty_caches();
    let state = world.cluster().leader();
    assert!(state.tree_root(files[1].position).is_err());
    let gap = world.upload(false).unwrap().unwrap();
    let expected = format!("lacks the events 1 to {},", files[0].position);
    assert!(gap.contains(&expected), "{gap}");
}

#[test]
fn a_backup_that_starts_over_with_a_base_is_restored_although_its_first_files_exist() {
    let mut world = World::new(1);
    for _ in 0..2 {
        world.write();
        world.back_up(false, false, false);
    }
    let first_files = world.archive.files().clone();
    world.fill();
    world.drop_events(0, u64::MAX).unwrap();
    *world.archive.files() = first_files;
    world.empty_caches();
    world.back_up(false, false, false).unwrap();
    world.restore(0, Purpose::Replace, false);
    assert_eq!(world.members.len(), 2);
}

#[test]
fn a_damaged_segment_is_reported_until_its_loss_is_accepted_and_later_sessions_are_whole() {
    let mut world = with_dropped_events();
    let file = world.folder().manifests().nth(1).unwrap().clone();
    let mut bytes = world.archive.files()[&file.file].to_vec();
    bytes[30] ^= 1;
    world.archive.files().insert(file.file, bytes.into());
    let state = world.cluster().leader().clone();
    world.empty_caches();
    assert!(!is_lost(&state.event(file.first).unwrap_err()));
    for is_accepted in [false, true] {
        assert_eq!(state.drop_through(0, &|| false).is_ok(), is_accepted);
        let [loss] = state.lost_events()[..] else {
            panic!("{:?}", state.lost_events());
        };
        assert_eq!(
            (loss.first, loss.last, loss.is_accepted),
            (file.first, file.position, is_accepted)
        );
        world.fill();
        assert!(world.back_up(false, false, false).unwrap().is_none() == is_accepted);
        assert_eq!(world.back_up(false, false, true), Some(None));
    }
    world.cluster().log(vec![
        create("new", 3_600_000),
        register("new", "y", Value::String("y".into())),
    ]);
    world.fill();
    state.drop_through(u64::MAX, &|| false).unwrap();
    assert_eq!(
        state.session_events("new", 1, 9, usize::MAX).unwrap().len(),
        2
    );
    let error = state.session_events("a", 1, 999, usize::MAX).unwrap_err();
    let message = error.to_string();
    assert!(is_lost(&error) && message.contains("given up"), "{message}");
    let (_, readable) = message.rsplit_once("from position ").unwrap();
    let readable: u64 = readable.parse().unwrap();
    assert!(state.event(readable).is_ok() && state.event(readable - 1).is_err());
}

#[test]
fn old_bases_are_thinned_out_except_the_first_after_a_gap() {
    let mut world = with_dropped_events();
    let first = world.folder().manifests().next().unwrap().clone();
    world.archive.files().remove(&first.file);
    let bases = |world: &World| Base::all(world.folder().files());
    world.empty_caches();
    assert!(world.upload(false).unwrap().is_some());
    let follows_gap = |base: &Base| base.position > first.position;
    let needed = bases(&world).into_iter().find(follows_gap).unwrap();
    let mut made = std::collections::BTreeSet::new();
    while made.len() < 30 {
        (0..4).for_each(|_| world.write());
        world.members[0].cluster.upload().unwrap();
        made.extend(bases(&world));
    }
    let left = bases(&world);
    let positions = Vec::from_iter(left.iter().map(|base| base.position));
    assert!(left.len() <= 15 && left.contains(&needed), "{positions:?}");
}
