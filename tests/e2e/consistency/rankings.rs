//! Tests for indexed groups and rankings (collections read in order of score, like Redis sorted sets) on real nodes.
//! Results are compared with an in-memory model.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use futures_util::future::join_all;
use quorate::{Client, Level, types::Value};
use quorate_tests::{cluster::Cluster, command, run};

/// The name of the ranking, and of the group (a sorted set of keys, like a Cassandra partition) that holds its scores.
const SOLD: &str = "sold";

const PAGE_ITEMS: usize = 25;

/// The scores by member.
#[derive(Default)]
struct Model(BTreeMap<String, i64>);

#[test]
#[ignore = "long"]
fn a_group_and_its_ranking_match_a_model_through_a_kill_a_repair_a_move_and_a_restore() {
    let (mut cluster, mut model) = (Cluster::start(3), Model::default());
    run(async {
        let db = cluster.client().await;
        // Add enough members to need an index. The first listing triggers building it.
        model.add(&db, Level::All, 0..400, 1).await;
        model.check_all_owners(&db).await;

        // Node 2 misses these changes, so its list starts with pages of removed members, and its ranking with outdated
        // high scores.
        cluster.kill(2);
        model.remove(&db, Level::Quorum, 0..80).await;
        model.add(&db, Level::Quorum, 200..450, -2).await;
        cluster.kill(0);
        cluster.restart(2);
        model.check_pages(&db, Level::Quorum).await;

        model.add(&db, Level::Quorum, 60..100, 3).await;
        model.remove(&db, Level::Quorum, 420..450).await;
        cluster.restart(0);
        cluster.wait_until_connected();
        cluster.run(&["repair", "run", "--wait"]).expect(0);
        model.check_all_owners(&db).await;

        // The new node ends up with every partition.
        cluster.join(0, "");
        command::commit(&cluster.running(), &["n4"]);
        model.check_all_owners(&db).await;
        cluster.run(&["ring", "stage", "leave", "n1"]).expect(0);
        cluster.change_ring();
        cluster.remove(0);
        model.add(&db, Level::All, 410..430, 5).await;
        model.check_all_owners(&db).await;

        let (backup, restored) = ([cluster.folder().join("backup")], Cluster::start(3));
        cluster.run_on(&["backup", "create"], &backup).expect(0);
        let db = restored.client().await;
        // The restore has to update rankings that are already in memory.
        Model::default().check_all_owners(&db).await;
        restored.run_on(&["backup", "restore"], &backup).expect(0);
        model.check_all_owners(&db).await;
    });
}

#[test]
fn rankings_follow_writes_and_groups_of_every_type_are_trimmed() {
    let (cluster, mut model) = (Cluster::start(3), Model::default());
    cluster.run(&["bucket", "create", "seats", "--conflict-rule", "strong"]).expect(0);
    run(async {
        let db = cluster.client().await;
        model.add(&db, Level::All, 0..60, 1).await;
        model.check_all_owners(&db).await;
        model.add(&db, Level::All, 40..70, -2).await;
        model.remove(&db, Level::All, 0..10).await;
        model.check_all_owners(&db).await;

        let (sold, tags) = (db.group(SOLD).level(Level::All), db.group("tags").level(Level::All));
        let row = db.bucket("seats").group("row");
        for number in 65..70 {
            tags.set(member(number)).add(["old"]).await.unwrap();
            row.put(member(number), "ann").if_absent().await.unwrap();
        }
        for no_ranking in [db.ranking("tags"), db.bucket("seats").ranking("row")] {
            assert_eq!(no_ranking.top(1).await.unwrap_err().code(), "invalid_request");
        }
        for (group, items) in [(&sold, 60), (&tags, 5), (&row, 5)] {
            assert_eq!(group.trim(items).await.unwrap(), 0, "{group:?}");
            assert_eq!(group.trim(2).await.unwrap(), items - 2, "{group:?}");
            let kept: Vec<String> = group.list().await.unwrap().items.iter().map(|item| text(&item.key)).collect();
            assert_eq!(kept, [member(68), member(69)], "{group:?}");
            assert_eq!((group.clear().await.unwrap(), group.count().await.unwrap()), (2, 0), "{group:?}");
        }

        // Nothing returns when the keys are used again.
        model.0.clear();
        model.add(&db, Level::All, 65..70, 1).await;
        model.check_all_owners(&db).await;
        tags.set(member(69)).add(["new"]).await.unwrap();
        assert_eq!(Vec::from_iter(tags.set(member(69)).get().await.unwrap()), ["new"]);
        row.put(member(69), "bob").if_absent().await.unwrap();
    });
}

impl Model {
    /// Many members tie.
    async fn add(&mut self, db: &Client, level: Level, numbers: Range<i64>, factor: i64) {
        let (ranking, mut updates) = (db.bucket("default").level(level).ranking(SOLD), Vec::new());
        for number in numbers {
            let by = factor * (1 + number % 17);
            *self.0.entry(member(number)).or_default() += by;
            updates.push(ranking.add(&member(number), by));
        }
        for result in join_all(updates).await {
            result.unwrap();
        }
    }

    async fn remove(&mut self, db: &Client, level: Level, numbers: Range<i64>) {
        let ranking = db.bucket("default").level(level).ranking(SOLD);
        for name in numbers.map(member) {
            self.0.remove(&name);
            ranking.remove(&name).await.unwrap();
            assert_eq!(ranking.rank(&name).await.unwrap(), None);
        }
    }

    /// Pages at `all` need no gets only if every owner's index and ranking are right. Then ranks are exact, too.
    async fn check_all_owners(&self, db: &Client) {
        for attempt in 1_u32.. {
            let before = db.stats().await.unwrap().operations_sent;
            self.check_pages(db, Level::All).await;
            let gets = db.stats().await.unwrap().operations_sent - before;
            if gets == 0 {
                break;
            }
            // A node may not have learned yet that a move has ended.
            assert!(attempt < 50, "the pages of owners that agree took {gets} gets");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let (ranking, members) = (db.ranking(SOLD), self.0.len() as u64);
        assert_eq!((ranking.count().await.unwrap(), db.group(SOLD).count().await.unwrap()), (members, members));
        for (rank, (name, score)) in (1_u64..).zip(self.ranked()).step_by(7) {
            assert_eq!(ranking.score(&name).await.unwrap(), Some(score), "{name}");
            assert_eq!(ranking.rank(&name).await.unwrap(), Some(rank), "{name}");
        }
    }

    /// Every page but the last must be full. The two orders take turns, so that neither repairs all items for the other.
    async fn check_pages(&self, db: &Client, level: Level) {
        let bucket = db.bucket("default").level(level);
        let mut by_key = self.0.iter().map(|(name, score)| (name.clone(), Some(Value::Counter(*score))));
        let mut by_score = self.ranked().into_iter();
        let (mut next_list, mut next_top) = (Some(String::new()), Some(String::new()));
        while next_list.is_some() || next_top.is_some() {
            if let Some(after) = next_list.take() {
                let page = bucket.group(SOLD).list().values().limit(PAGE_ITEMS).after(&after).await.unwrap();
                let items: Vec<_> = page.items.iter().map(|item| (text(&item.key), item.content())).collect();
                assert_eq!(items, Vec::from_iter(by_key.by_ref().take(PAGE_ITEMS)));
                next_list = page.next;
            }
            if let Some(after) = next_top.take() {
                let page = bucket.ranking(SOLD).top_after(PAGE_ITEMS, &after).await.unwrap();
                assert_eq!(page.entries, Vec::from_iter(by_score.by_ref().take(PAGE_ITEMS)));
                next_top = page.next;
            }
        }
        assert_eq!((by_key.next(), by_score.next()), (None, None), "the pages ended early");
    }

    fn ranked(&self) -> Vec<(String, i64)> {
        let mut entries = Vec::from_iter(self.0.clone());
        entries.sort_by_key(|(_, score)| Reverse(*score));
        entries
    }
}

fn member(number: i64) -> String {
    format!("{number:03}")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
