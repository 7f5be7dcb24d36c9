//! Rust programs in the words of the first release, 42c0db0: an application, a client for another language, an operator's tool, and an
//! application's tests. They must compile and work as they are, so nothing here may be changed to the present names.
#![allow(deprecated)]

use std::{
    collections::BTreeSet,
    error::Error as AnyError,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use futures_util::StreamExt;
use quorate::{
    Action, Address, Basis, Bytes, Client, Completer, Consistency, Context, DeleteEntry, Error, Held, Id, Level,
    Lookup, MemberState, NodeIndex, Operation, Outcome, PutEntry, RepairRun, Reply, Stored,
    bridge::{self, Answer, Ask, CallOptions, Ended, Event, Outbox, ScanOptions, Waiter},
    hlc,
    operators::{
        Change, Commit, Decision, Extremes, HistoryEntry, PlanNode, PlanReport, Staging, Subject, Transfer, Transfers,
    },
    testing::{self, LocalCluster, NodeState},
};

type Done = Result<(), Box<dyn AnyError>>;

/// Long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);

async fn patient(cluster: &LocalCluster) -> Result<Client, Error> {
    Client::builder()
        .endpoints(&cluster.endpoints())
        .timeout(Duration::from_secs(60))
        .attempt_timeout(Duration::from_secs(10))
        .connect_timeout(Duration::from_secs(10))
        .attempts(5)
        .in_flight(512)
        .waiting(10_000)
        .io_threads(1)
        .refresh_interval(Duration::from_secs(1))
        .zone("eu-1")
        .name("checkout")
        .connect()
        .await
}

/// Everything that is in any of the carts.
fn union(carts: &[Bytes]) -> String {
    let texts = carts.iter().map(|cart| String::from_utf8_lossy(cart).into_owned());
    let items: BTreeSet<String> =
        texts.flat_map(|cart| cart.split(',').map(str::to_owned).collect::<Vec<_>>()).collect();
    items.into_iter().filter(|item| !item.is_empty()).collect::<Vec<_>>().join(",")
}

#[tokio::test]
async fn an_application_reads_writes_and_merges() -> Done {
    let cluster = LocalCluster::start(3)?;
    let db = patient(&cluster).await?;

    db.put("greeting", "hello").await?;
    let found = db.get("greeting").await?.expect("it was put");
    assert_eq!(
        (found.value()?, found.is_conflict(), found.siblings()[0].value_bytes),
        (&Bytes::from("hello"), false, 5)
    );
    let stored = db.put("greeting", "good day").context(found.context()).w(3).await?;
    assert_eq!((stored.siblings, stored.receipt.durable, stored.receipt.stand_ins), (1, 3, 0));
    assert!(hlc::wall_ms_of(stored.clock) > 1_700_000_000_000);
    let quick = db.get("greeting").level(Level::One).without_values().await?.expect("it was put");
    assert!(quick.siblings()[0].value.is_empty() && !quick.receipt().repaired);
    assert!(db.exists("greeting").r(2).n(3).timeout(Duration::from_secs(30)).await?);
    db.delete("greeting").context(db.get("greeting").await?.expect("it is there").context()).await?;
    assert!(db.get("greeting").await?.is_none());
    let Lookup::Absent(absent) = db.get("greeting").lookup().await? else { panic!("it was deleted") };
    assert!(!absent.context.is_empty() && absent.receipt.replicas == 3);

    let carts = db.bucket("carts").level(Level::Quorum).timeout(Duration::from_secs(30)).replicas(2, 2);
    assert_eq!(carts.name(), "carts");
    carts.put("ann", "bread,milk").await?;
    carts.put("ann", "jam").beside().await?;
    carts.put("ann", "jam,eggs").context(Context::EMPTY).await?;
    let conflicted = carts.get("ann").await?.expect("there are three carts");
    assert_eq!(conflicted.siblings().len(), 3);
    assert!(matches!(conflicted.value(), Err(Error::Siblings(_))) && conflicted.clone().into_value().is_err());
    let text = conflicted.context().to_string();
    let context = Context::from_bytes(text.parse::<Context>()?.as_bytes().to_vec())?;
    assert_eq!(carts.put("ann", "bread").context(context).await?.siblings, 1);
    let Stored { context, .. } = carts.update("ann", |seen| format!("{},butter", union(seen))).await?;
    assert!(context.is_some());
    assert_eq!(carts.get("ann").await?.expect("it is there").value()?, "bread,butter");

    let entries =
        [PutEntry::new("a", "1"), PutEntry::new("b", "2").ttl(Duration::from_secs(3600)).context(Context::EMPTY)];
    let planets = db.bucket("planets");
    planets.put_many(entries).level(Level::All).await.unwrap();
    let seen = planets.get_many(["a", "missing"]).r(1).return_errors().await;
    assert!(matches!(&seen[..], [Ok(Some(_)), Ok(None)]));
    let mut scan = planets.scan().values().level(Level::Quorum).r(2).n(3).first_partition(0);
    let mut keys = BTreeSet::new();
    while let Some(scanned) = scan.next().await {
        let scanned = scanned?;
        assert_eq!((scanned.siblings, scanned.value_bytes, scanned.found.is_some()), (1, 1, true));
        keys.insert(scanned.key);
    }
    assert_eq!(keys.into_iter().collect::<Vec<_>>(), ["a", "b"]);
    planets.delete_many([DeleteEntry::new("a"), DeleteEntry::new("b")]).await.unwrap();
    assert_eq!(db.scan_all().deleted().count().await, 3, "greeting and both planets were deleted");

    let error = db.put("", "a key may not be empty").await.expect_err("it is refused");
    assert!(matches!(&error, Error::TooLarge(_) | Error::InvalidRequest(_)));
    assert_eq!((error.kind(), error.code(), error.retryable()), ("InvalidRequest", "invalid_request", false));
    assert_eq!((error.maybe_applied(), error.attempts(), error.node(), error.need_and_got()), (false, 0, None, None));
    assert!(error.elapsed() < PATIENCE && !error.message().is_empty());

    let explanation = db.explain("greeting").await?;
    assert_eq!((explanation.owners.len(), explanation.id), (3, Id::of(b"default", b"greeting")));
    assert!(explanation.write_coordinator.is_some() && explanation.read_coordinator.is_some());
    assert!(db.ping().await.iter().all(|(_, took)| took.is_ok()) && db.ping_node(NodeIndex(1)).await? < PATIENCE);
    let stats = db.stats().await?;
    assert!(
        stats.succeeded > 10 && stats.operations_sent >= stats.calls && stats.nodes.iter().any(|node| node.connected)
    );
    let ring = db.ring();
    let partition = ring.partition(&explanation.id);
    assert_eq!((partition, ring.owners(partition).count(), ring.replicas), (explanation.partition, 3, 3));
    assert!(ring.spans.are_settled() && ring.electors.len() == 3 && ring.members.iter().all(is_there));
    db.close().await;
    assert!(matches!(db.get("greeting").await, Err(Error::ClientClosed(_))));
    Ok(())
}

fn is_there(member: &quorate::Member) -> bool {
    match member.state {
        MemberState::Active => member.weight == 100 && !member.addresses.is_empty(),
        MemberState::Leaving | MemberState::Lost | MemberState::Gone => false,
    }
}

/// The core without futures.
struct Results(mpsc::Sender<(u64, Result<Reply, Error>)>);

impl Completer for Results {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        self.0.send((token, result)).expect("somebody waits");
    }
}

#[tokio::test]
async fn a_client_for_another_language_needs_no_futures() -> Done {
    let cluster = LocalCluster::start(1)?;
    let db = cluster.client().await?;
    let (sender, results) = mpsc::channel();
    let completer: Arc<dyn Completer> = Arc::new(Results(sender));
    let operation = |action| Operation {
        address: Address::new("default".into(), "greeting".into()),
        consistency: Consistency { level: Some(Level::Quorum), r: 0, w: 0, n: 0 },
        action,
    };
    let value = Bytes::from("hello");
    let put =
        Action::Put { value, hash: None, basis: Basis::Local, op_id: quorate::OpId::NONE, seen_clock: 0, ttl_ms: 0 };
    for (token, action) in [(1, put), (2, Action::Get { without_values: false })] {
        db.submit(operation(action), Instant::now() + PATIENCE, token, Arc::clone(&completer))?;
        let (told, reply) = results.recv_timeout(PATIENCE)?;
        assert_eq!(told, token);
        match reply?.outcome {
            Outcome::Found { siblings, context } => assert!(siblings[0].value == "hello" && !context.is_empty()),
            Outcome::Stored { context, siblings, clock } => assert!(context.is_some() && siblings == 1 && clock > 0),
            Outcome::NotFound { .. } | Outcome::Failed(_) => panic!("it was put"),
        }
    }

    let waiter = Waiter::new();
    bridge::connect(Client::builder().endpoints(&cluster.endpoints()), 0, &waiter)?;
    let Some(Ok(Answer::Connected(client))) = waiter.wait(Instant::now() + PATIENCE) else { panic!("the node runs") };
    let outbox = Outbox::new(|| {});
    let bucket = client.default_bucket();
    let pages = bucket.scan_pages(&ScanOptions::default());
    let entry = PutEntry { key: "k".into(), value: "v".into(), context: None, ttl: Some(Duration::from_secs(60)) };
    let update = bucket.begin_update("greeting".into(), &CallOptions::default());
    let questions = [
        Ask::Put(entry),
        Ask::Get { key: "greeting".into(), without_values: false },
        Ask::Exists { key: "greeting".into() },
        Ask::GetMany { keys: vec!["greeting".into()] },
        Ask::UpdateRead(Arc::clone(&update)),
        Ask::UpdateWrite(update, quorate::Merged::Value("good day".into())),
        Ask::ScanPage(pages),
        Ask::Explain { key: "greeting".into() },
        Ask::Stats,
        Ask::Ping,
        Ask::DeleteMany { entries: vec![DeleteEntry { key: "k".into(), context: None }] },
        Ask::Close,
    ];
    let options = CallOptions { timeout: Some(Duration::from_secs(60)), ..CallOptions::default() };
    let mut answers = Vec::new();
    for (token, question) in (0..).zip(questions) {
        bucket.ask(question, &options, token, &outbox)?;
        let mut ended: Vec<Ended> = Vec::new();
        let asked = Instant::now();
        while ended.is_empty() {
            assert!(asked.elapsed() < PATIENCE, "question {token} has no answer");
            outbox.drain(&mut ended);
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!((ended.len(), ended[0].token), (1, token));
        answers.push(name(&ended.remove(0).result?));
    }
    let expected = "stored read exists reads values updated page explanation stats pings writes closed";
    assert_eq!(answers.join(" "), expected);
    Ok(())
}

/// Every answer there is.
fn name(answer: &Answer) -> &'static str {
    match answer {
        Answer::Read(_) => "read",
        Answer::Exists(_) => "exists",
        Answer::Stored(_) => "stored",
        Answer::Reads(_) => "reads",
        Answer::Writes(_) => "writes",
        Answer::Values(_) => "values",
        Answer::Updated(_) => "updated",
        Answer::Page(_) => "page",
        Answer::Explanation(_) => "explanation",
        Answer::Stats(_) => "stats",
        Answer::Pings(_) => "pings",
        Answer::Closed => "closed",
        Answer::Connected(_) => "connected",
        Answer::Event(Event::Topology { .. } | Event::NodeUp { .. } | Event::NodeDown { .. }) => "event",
    }
}

/// Every change that can be staged.
fn describe(change: &Change) -> String {
    match change {
        Change::Join(member) => format!("{} joins", member.name),
        Change::Leave(node) => format!("{node} leaves"),
        Change::Replace { old, new } => format!("{new} takes the place of {old}"),
        Change::Lost(node) => format!("{node} is given up for lost"),
        Change::Reweight { node, weight } => format!("{node} gets weight {weight}"),
        Change::Zone { node, zone } => format!("{node} stands in {zone}"),
        Change::Addresses { node, addresses } => format!("{node} listens at {addresses:?}"),
        Change::Bucket { name, .. } => format!("{name} changes"),
        Change::Replicas(replicas) => format!("{replicas} copies"),
        Change::PartitionBits(bits) => format!("2^{bits} partitions"),
        Change::Undo(Subject::Node(_) | Subject::Bucket(_) | Subject::Replicas | Subject::PartitionBits) => {
            "undone".to_owned()
        }
    }
}

#[tokio::test]
async fn an_operator_changes_the_ring_and_looks_into_nodes() -> Done {
    let cluster = LocalCluster::builder().nodes(3).replicas(2).start()?;
    let db = patient(&cluster).await?;
    for number in 0..50 {
        db.put(format!("key {number}"), "value").level(Level::All).await?;
    }
    let nodes: Vec<_> = (0..3).map(|at| db.node(NodeIndex(at)).timeout(Duration::from_secs(60))).collect();
    let [first, second, third] = [0, 1, 2].map(|at: usize| db.ring().members[at].id);

    // What is staged is known to all nodes, and can be taken back.
    let staging: Staging = nodes[0].stage(vec![Change::Lost(third)]).await?;
    assert!(staging.staged.iter().any(|change| matches!(change, Change::Lost(node) if *node == third)));
    assert_eq!(nodes[1].clear().await?.staged, []);
    let staging = nodes[0].stage(vec![Change::Reweight { node: second, weight: 10 }]).await?;
    assert_eq!(staging.staged.iter().map(describe).collect::<Vec<_>>(), [format!("{second} gets weight 10")]);
    assert_eq!((&staging.away[..], &staging.problem[..], staging.epoch), (&[][..], "", 1));
    let plan: PlanReport = staging.plan.expect("something is staged");
    let Extremes { max, min } = plan.balance;
    assert!(max >= min && plan.moved >= plan.moved_bound && plan.unavailable_now + plan.unavailable_on_the_way == 0);
    assert!(plan.nodes.iter().any(|node: &PlanNode| node.gained > 0 && node.after > node.before), "{plan:?}");

    let commit = Commit { epoch: plan.epoch, plan: plan.hash, accept_loss: false };
    let Decision { epoch, is_conflict, changes, .. } = nodes[2].commit(commit).await?;
    assert_eq!((epoch, is_conflict, changes.len()), (2, false, 1));
    let asked = Instant::now();
    for node in &nodes {
        loop {
            let Transfers { epoch, coming, going, unsettled, transfers, .. } = node.transfers().await?;
            if epoch == 2 && coming + going + unsettled == 0 {
                break;
            }
            let troubles: Vec<_> = transfers.iter().map(|transfer: &Transfer| &transfer.trouble).collect();
            assert!(asked.elapsed() < PATIENCE, "{coming} {going} {unsettled} {troubles:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    let history: Vec<HistoryEntry> = nodes[0].history().await?;
    assert_eq!(history.iter().map(|entry| entry.epoch).max(), Some(2));
    let back = nodes[0].abort(None).await?;
    assert_eq!(back.staged.iter().map(describe).collect::<Vec<_>>(), [format!("{second} gets weight 100")]);
    nodes[0].clear().await?;

    // One key at each node, and its tombstone removed for good.
    db.delete("key 7").level(Level::All).await?;
    let mut reaped = 0;
    for node in &nodes {
        let inspection = node.inspect("default", "key 7").await?;
        assert!(inspection.hints.is_empty());
        match inspection.held {
            Held::Object { object, digest } => {
                assert!(inspection.is_owner && object.versions.len() == 1);
                assert!(node.reap("default", "key 7", digest).await?);
                reaped += 1;
            }
            Held::Absent => assert!(!inspection.is_owner),
            Held::Corrupt => panic!("the record is whole"),
        }
    }
    assert_eq!(reaped, 2);

    let repairs = nodes[0].repair(RepairRun { exchange: true, hints: true, scrub: true }).await?;
    let names: BTreeSet<_> = repairs.tasks.iter().map(|task| task.name.clone()).collect();
    for name in ["exchange", "hints", "scrub"] {
        assert!(names.contains(name), "{names:?}");
    }
    assert_eq!(nodes[0].repair_status().await?.unreadable, 0);
    nodes[0].drain().await?;
    assert_eq!(nodes[0].status().await?.state, "draining");
    nodes[0].undrain().await?;
    let status = db.status(NodeIndex(0)).await?;
    assert_eq!((&status.state[..], &status.name[..], db.ring().members[0].id), ("serving", "n1", first));
    assert!(status.counters.iter().any(|counter| counter.name == "puts_stored" && counter.value > 0));
    Ok(())
}

#[test]
fn tests_of_an_application_kill_and_separate_nodes() -> Done {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let folder = tempfile::tempdir()?;
    let builder = LocalCluster::builder().nodes(3).replicas(3).set("deadlines.default_ms", 3_000);
    let mut cluster = builder.directory(folder.path()).binary(testing::binary()?).start()?;
    assert_eq!((cluster.name(0), cluster.data(2).starts_with(folder.path())), ("n1", true));
    assert!(cluster.endpoints().contains(cluster.address(1)));
    let db = runtime.block_on(patient(&cluster))?;
    runtime.block_on(async { db.put("cart", "bread").level(Level::All).await })?;

    cluster.kill(&[0])?;
    let Some(NodeState::Ended(how)) = cluster.status()?.nodes.first().map(|node| node.state.clone()) else { panic!() };
    assert!(how.contains("SIGKILL"), "{how}");
    runtime.block_on(async { db.put("cart", "milk").level(Level::Quorum).await })?;
    cluster.restart(&[0])?;
    cluster.pause(&[1])?;
    assert_eq!(cluster.status()?.nodes[1].state, NodeState::Paused);
    cluster.resume(&[1])?;
    cluster.partition(&[&[0], &[1, 2]], 1)?;
    assert_eq!(cluster.status()?.groups, Some((vec![vec![0], vec![1, 2]], 1)));
    assert_eq!(
        runtime.block_on(async { db.get("cart").level(Level::Quorum).await })?.expect("it is there").value()?,
        "milk"
    );
    cluster.heal()?;
    cluster.stop(&[2])?;
    cluster.restart(&[2])?;

    let added = cluster.add_node()?;
    cluster.remove_node(0)?;
    let new = cluster.replace_node(added)?;
    assert_eq!((added, new, cluster.status()?.nodes[new].state.clone()), (3, 4, NodeState::Running));
    assert!(!cluster.log(new)?.is_empty());
    assert_eq!(
        runtime.block_on(async { db.get("cart").level(Level::Quorum).await })?.expect("it is there").value()?,
        "milk"
    );
    Ok(())
}
