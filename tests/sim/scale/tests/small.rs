//! Runs the measurements of `tests/sim/scale/README.md` on smaller clusters. The limits for 10,000 nodes must hold for
//! a few hundred, and the command that prints the tables must keep working.

use std::process::Command;

use scale::{balance, gossip, maps, rings};

#[test]
fn pings_do_not_grow_with_workers_or_nodes_and_news_reaches_everybody() {
    for nodes in [17, 100, 300] {
        let row = rings::measure(nodes);
        assert!(row.idle_connections < 1.5 * nodes as f64 && row.pings_per_second < 10.0, "{}", row.line());
        assert!(row.news_hops <= nodes.ilog2() + 1, "{}", row.line());
    }
}

#[test]
fn the_planner_balances_and_moves_little_and_maps_stay_small() {
    for nodes in [10, 100, 300] {
        let row = maps::measure(nodes);
        assert!(row.fullest <= 1.02, "{}", row.line());
        assert!(row.one_excess <= 1.2 && row.tenth_excess <= 1.2, "{}", row.line());
        assert!(row.one_bytes < row.map_bytes && row.client_bytes < row.node_bytes, "{}", row.line());
        assert!(row.map_bytes <= 8 * (3 << row.partition_bits) + 200 * nodes, "{}", row.line());
    }
}

#[test]
#[ignore = "long"]
fn strategy_three_is_the_best_of_the_papers_and_the_planner_better_still() {
    for requests in [balance::Requests::skewed(), balance::Requests::even()] {
        let lines = balance::figure(&requests);
        let most = |at: usize| lines[at].points.last().expect("there are points").1;
        assert!(most(0) < most(2) && most(1) < most(2), "{lines:?}");
        // The planner wins with the least metadata. With more, only the hottest keys matter, and no strategy can split
        // those.
        assert!(lines[2].points[0].1 < lines[3].points[0].1 && most(2) < most(3) + 0.02, "{lines:?}");
        let efficiencies = lines.iter().flat_map(|line| &line.points).map(|point| point.1);
        efficiencies.for_each(|efficiency| assert!((0.3..=1.0).contains(&efficiency), "{lines:?}"));
    }
}

#[test]
#[ignore = "long"]
fn three_hundred_nodes_learn_of_epochs_and_deaths_in_seconds_and_gossip_little() {
    let (small, large) = (gossip::measure(30), gossip::measure(300));
    for row in [small, large] {
        assert!(row.epoch_seconds < 15.0, "{}", row.line());
        assert!(row.death_seconds > 1.0 && row.death_seconds < 40.0, "{}", row.line());
        assert!(row.return_seconds < 15.0 && row.alarms == 0, "{}", row.line());
        assert!(row.bytes_per_second < 1_500.0, "{}", row.line());
    }
    let growth = large.bytes_per_second / small.bytes_per_second;
    assert!((0.7..1.3).contains(&growth), "what a node gossips does not grow with the cluster: {growth}");
}

#[test]
#[ignore = "long"]
fn the_command_prints_the_tables_of_the_readme_in_order() {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-scale")).args(["10", "10"]).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    let tables: Vec<_> = printed.trim().split("\n\n").collect();
    let blocks: Vec<_> = include_str!("../README.md").split("<!-- figures: scale-").skip(1).collect();
    assert_eq!(tables.len(), blocks.len(), "{printed}");
    for (table, block) in tables.into_iter().zip(blocks) {
        let head = table.lines().next().expect("a table has a header");
        assert!(block.contains(head), "{head}");
        assert!(table.lines().all(|row| row.matches('|').count() == head.matches('|').count()), "{table}");
    }
}
