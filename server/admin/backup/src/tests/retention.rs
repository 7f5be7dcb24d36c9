//! Tests for which backups pruning keeps and which one a point-in-time restore selects, including backups made with a
//! wrong clock.

use super::{
    Silent, back_up,
    limits::{filled, item},
    repositories,
};
use crate::{
    Repository, Retention, ids,
    manifest::Manifest,
    prune::{Access, prune, prune_ahead, sweep},
    repository::{SEGMENTS, random_name},
    timeline::{Dated, Timeline},
    verify,
};

const HOUR_MS: u64 = 3_600_000;
const DAY: u64 = 24;
const NOW: u64 = 1_000 * DAY;
const AHEAD: u64 = NOW + 365 * DAY;
const BEHIND: u64 = NOW - 365 * DAY;

/// Builds a timeline of backups, in creation order, that are dated at `hours`. Each backup's id is its index.
fn timeline(hours: impl IntoIterator<Item = u64>) -> Timeline {
    let dated = |(index, hour): (usize, u64)| {
        let started_ms = hour * HOUR_MS;
        Dated { id: format!("{index:03}"), started_ms, finished_ms: started_ms + 1, ..Dated::default() }
    };
    Timeline::new(hours.into_iter().enumerate().map(dated).collect(), NOW * HOUR_MS)
}

fn kept(timeline: &Timeline, retention: &Retention, cutoff: Option<u64>) -> Vec<usize> {
    retention.select(&timeline.0, cutoff.map(|hour| hour * HOUR_MS)).iter().map(|id| id.parse().unwrap()).collect()
}

fn ago(days: u64) -> u64 {
    NOW - days * DAY
}

#[test]
fn recent_hourly_and_daily_backups_stay() {
    let twice_an_hour = timeline((0..3 * DAY).flat_map(|hour| [hour, hour]));
    let retention = Retention { hourly: 3, daily: 2, ..Retention::default() };
    assert_eq!(kept(&twice_an_hour, &retention, Some(71)), [95, 139, 141, 142, 143]);
}

#[test]
fn a_misdated_backup_costs_no_other_its_place() {
    let days = [6, 5, 4, 3, 2, 1].map(ago);
    for (wrong, at) in [AHEAD, BEHIND, ago(0)].into_iter().flat_map(|wrong| (0..6).map(move |at| (wrong, at))) {
        let hours = [&days[..at], &[wrong], &days[at..]].concat();
        let daily = Retention { daily: 4, ..Retention::default() };
        for (retention, cutoff) in [(daily, None), (Retention::default(), Some(ago(4)))] {
            let kept = kept(&timeline(hours.clone()), &retention, cutoff);
            let kept_hours: Vec<u64> = kept.iter().map(|index| hours[*index]).collect();
            assert!(days[2..].iter().all(|day| kept_hours.contains(day)), "{hours:?}: {kept:?}");
            assert!(at <= 2 || kept.contains(&at), "{hours:?}: {kept:?}");
        }
    }
    let last_is_ahead = timeline(days.into_iter().chain([AHEAD]));
    assert_eq!(kept(&last_is_ahead, &Retention { daily: 2, ..Retention::default() }, None), [4, 5, 6]);
}

#[test]
fn backups_after_a_misdated_one_still_age() {
    let timeline = timeline([AHEAD, ago(9), ago(8), ago(2), ago(1)]);
    assert_eq!(kept(&timeline, &Retention::default(), Some(ago(3))), [0, 3, 4]);
    assert_eq!(kept(&timeline, &Retention { daily: 2, ..Retention::default() }, None), [3, 4]);
}

#[test]
fn a_date_that_is_too_early_is_still_doubted_by_the_next_prune() {
    let timeline = timeline([ago(40), ago(31), BEHIND, BEHIND + DAY, ago(1)]);
    assert_eq!(kept(&timeline, &Retention::default(), Some(ago(30))), [1, 2, 3, 4]);
}

#[test]
fn a_time_selects_the_right_backup_or_says_why_it_cannot() {
    let at = |hours: &[u64], days: u64| match timeline(hours.to_vec()).at(ago(days) * HOUR_MS + HOUR_MS) {
        Ok((backup, misdated)) => format!("{} {:?}", backup.id, misdated.map(|it| &it.id)),
        Err(error) => error.message,
    };
    let ahead = [ago(5), AHEAD, ago(3), ago(2)];
    assert_eq!([5, 3, 0].map(|days| at(&ahead, days)), ["000 Some(\"001\")", "002 None", "003 None"]);
    assert!(at(&ahead, 6).starts_with("no backup was complete"));
    assert!(at(&ahead[1..], 4).contains("in the future"));
    let behind = [ago(5), ago(4), BEHIND, ago(2)];
    assert!(at(&behind, 5).contains("backup 002 is dated"));
    assert_eq!(at(&behind, 2), "003 None");
}

/// Three backups that share no segment, an hour apart and years ago.
async fn back_up_thrice(repository: &Repository) {
    let cluster = filled(5, 3);
    for value in ["a", "b", "c"] {
        (0..5).for_each(|number| cluster.put(&item(number), value));
        cluster.wall_ms.update(|ms| ms + HOUR_MS);
        back_up(&cluster, repository).await.unwrap();
    }
}

#[tokio::test]
async fn a_clock_that_makes_all_backups_too_old_is_not_believed() {
    let [repository, _] = repositories();
    back_up_thrice(&repository).await;
    for (trusts_clock, kept) in [(false, 2), (true, 1)] {
        let retention = Retention { within_ms: Some(HOUR_MS * 3 / 2), trusts_clock, ..Retention::default() };
        assert_eq!(prune(&repository, &retention, &Silent).await.unwrap().kept.len(), kept);
    }
}

#[tokio::test]
async fn a_prune_without_the_lock_spares_the_segments_of_a_running_backup() {
    let ([repository, _], running) = (repositories(), random_name(SEGMENTS).unwrap());
    back_up_thrice(&repository).await;
    repository.put(&running, "new").await.unwrap();
    assert!(sweep(&repository, &Retention::default(), Access::Shared, &Silent).await.unwrap().bytes_freed > 0);
    assert_eq!(ids(&repository).await.unwrap().len(), 1);
    assert!(repository.sizes().await.unwrap().contains_key(&running));
    verify(&repository, None, &Silent).await.unwrap();
}

#[tokio::test]
async fn making_room_keeps_the_latest_backup_that_can_be_restored() {
    for is_truncated in [false, true] {
        let [repository, fresh] = repositories();
        back_up_thrice(&repository).await;
        let (all, latest) = (ids(&repository).await.unwrap(), Manifest::find(&repository, None).await.unwrap());
        let name = &latest.segments().last().unwrap().name;
        let mut bytes = repository.get(name, None).await.unwrap().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        bytes.truncate(bytes.len() - usize::from(is_truncated));
        repository.put(name, bytes).await.unwrap();
        assert_eq!(prune_ahead(&fresh, &Retention::default(), &Silent).await.unwrap().removed, all[..1]);
        verify(&repository, Some(&all[1]), &Silent).await.unwrap();
    }
}
