//! The steps of a life, and how often each is taken.

mod backups;
mod data;
mod jobs;
mod members;
mod removal;
mod restores;
mod troubles;

use rand::seq::IndexedRandom as _;

pub use self::restores::OldNodes;
pub use self::troubles::Trouble;

use self::members::Join;
use self::restores::Source;
use self::troubles::Fault;
use super::Life;
use super::model::Key;

/// Maximum number of members.
const MEMBERS_MAX: usize = 5;
/// No subjects are created while this number of them has keys.
const SUBJECTS_MAX: usize = 12;
/// No more jobs are held while this number of them waits.
const HELD_JOBS_MAX: usize = 20;

macro_rules! steps {
    ($life:ident; $($name:ident: $weight:literal if $is_possible:expr => $action:expr,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(non_camel_case_types, reason = "these are the names in SNAKEPIT_STEPS")]
        pub enum Step {
            $($name,)*
        }

        impl Step {
            const ALL: &[Self] = &[$(Self::$name,)*];
        }

        impl Life {
            fn weight(&self, step: Step) -> u32 {
                let $life = self;
                match step {
                    $(Step::$name => $weight * u32::from($is_possible),)*
                }
            }

            pub async fn take(&mut self, step: Step) {
                let $life = self;
                match step {
                    $(Step::$name => Box::pin($action).await,)*
                }
            }
        }
    };
}

steps! {
    life;
    create_subjects: 8 if life.subjects() < SUBJECTS_MAX => life.create_subjects(),
    erase: 8 if life.subjects() > 0 => life.erase_any(),
    change_users: 8 if true => life.change_users(),
    archive: 7 if true => life.archive(),
    hold_jobs: 6 if life.held_jobs() < HELD_JOBS_MAX => life.hold_jobs(),
    release_jobs: 3 if life.held_jobs() > 0 => life.release_jobs(),
    verify: 1 if true => life.verify(),

    kill: 3 if life.can_spare_one() => life.trouble(Fault::Killed),
    freeze: 2 if life.can_spare_one() => life.trouble(Fault::Frozen),
    cut_off: 5 if life.can_spare_one() => life.trouble(Fault::CutOff),
    heal: 12 if !life.troubles.is_empty() => life.heal(),
    restart_all: 1 if true => life.restart_all(),
    start_copy: 2 if life.members.len() > 1 => life.start_copy(),

    grow: 25 if life.members.len() < 3 => life.add(Join::Together),
    add_at_once: 2 if life.has_room() => life.add(Join::AtOnce),
    add_with_token: 2 if life.has_room() => life.add(Join::WithToken),
    add_used_id: 2 if life.has_room() => life.add(Join::UsedId),
    fail_to_add: 1 if life.has_room() => life.fail_to_add(),
    remove: 4 if life.members.len() > 1 => life.remove(),
    replace: 4 if true => life.replace(),
    replace_with_itself: 1 if true => life.replace_with_itself(),
    lose_disk: 2 if life.members.len() > 2 => life.lose_disk(),

    back_up: 10 if true => life.back_up(),
    back_up_without_majority: 1 if life.members.len() > 1 => life.back_up_without_majority(),
    back_up_empty_cluster: 1 if !life.backups.is_empty() => life.back_up_empty_cluster(),
    damage_backup: 3 if !life.backups.is_empty() => life.damage_backup(),
    copy_manifest: 1 if life.backups.len() > 1 => life.copy_manifest(),

    restore_backup: 2 if !life.backups.is_empty() => life.restore(Source::Backup),
    restore_manifest: 2 if life.backups.len() > 1 => life.restore(Source::EarlierManifest),
    restore_majority: 2 if true => life.restore(Source::Majority),
    restore_minority: 2 if life.members.len() > 1 => life.restore(Source::Minority),
    remove_history: 3 if true => life.remove_history(),
    restore_without_key_folder: 1 if !life.backups.is_empty() => life.restore_without_key_folder(),
    old_nodes_return: 8 if life.has_old_nodes() => life.old_nodes_return(),
}

impl Step {
    /// The steps in a list such as `erase,back_up`, or all others for one such as `-erase,-back_up`.
    pub fn select(list: &str) -> Vec<Self> {
        let find = |name: &str| {
            let mut all = Self::ALL.iter().copied();
            let step = all.find(|step| format!("{step:?}") == name.trim_start_matches('-'));
            step.unwrap_or_else(|| panic!("{name} is none of {:?}", Self::ALL))
        };
        let named = Vec::from_iter(list.split_terminator(',').map(find));
        let leaves_out = list.is_empty() || list.starts_with('-');
        let all = Self::ALL.iter().copied();
        all.filter(|step| named.contains(step) != leaves_out)
            .collect()
    }
}

impl Life {
    /// One of these steps that is possible now.
    pub fn choose(&mut self, steps: &[Step]) -> Step {
        let weights = Vec::from_iter(steps.iter().map(|step| (*step, self.weight(*step))));
        let chosen = weights.choose_weighted(&mut self.random, |(_, weight)| *weight);
        chosen.expect("a step is possible").0
    }

    fn subjects(&self) -> usize {
        self.model.lock().subjects_with(Key::Present).len()
    }

    fn held_jobs(&self) -> usize {
        self.model.lock().held.len()
    }

    fn has_room(&self) -> bool {
        self.members.len() < MEMBERS_MAX
    }

    /// Whether a majority is left if another member fails.
    fn can_spare_one(&self) -> bool {
        2 * (self.troubles.len() + 1) < self.members.len()
    }
}
