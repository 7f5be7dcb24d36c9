//! A simulation of backups during transfers between accounts, which advance between any two requests of the backup.
//! Every published backup must restore the same total. The nodes' own protocol is modeled, not run.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
};

use admin::backup::{BackupAction, LogPage, TransactionState};
use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    layout::NodeIndex,
    operation::{Address, Sibling, value_hash},
    random::Random,
    record,
    transaction::AttemptId,
    version::{
        Object,
        pending::{Effect, Intent, Pending, Saved},
    },
};
use schema::convert::{ExportPage, ExportRequest};

use super::{
    export,
    model::{Model, STRONG},
    repositories, restore,
    simulation::check,
};
use crate::{
    Announcement, Repository, Result, Selection,
    bug::{Bug, CURRENT},
    cluster::{Cluster, Placement},
    ids,
    layer::LayerReader,
    lock::LEASE,
    manifest::Manifest,
    segment::Records,
};

/// Only the first half exist at the start. A transfer deletes an account that it empties.
const ACCOUNTS: usize = 40;
const BALANCE: u64 = 10;

/// The ID of another backup, which runs throughout.
const RIVAL: u64 = 1;

struct Bank {
    cluster: Model,
    /// Whether the backup is of a secondary region, whose nodes get the writes late.
    is_secondary: bool,
    state: RefCell<State>,
    /// The greatest number of steps between two requests of the backup.
    pace: Cell<u64>,
    /// The announcement expires after this many more requests.
    requests_left: Cell<u64>,
}

struct State {
    random: Random,
    accounts: Vec<Account>,
    transfers: Vec<Transfer>,
    running: Vec<u64>,
    are_used: bool,
    /// The writes that have not reached the nodes yet.
    lagging: VecDeque<(usize, Object)>,
}

#[derive(Clone, Default)]
struct Account {
    balance: u64,
    has_intent: bool,
    /// The balance that each backup is to see.
    saved: BTreeMap<u64, u64>,
}

struct Transfer {
    /// The accounts that still have its intents, with their new balances.
    writes: Vec<(usize, u64)>,
    /// Once it has committed, the backups that exclude it.
    exclusions: Option<Vec<u64>>,
}

#[tokio::test]
async fn every_backup_has_only_whole_transactions() {
    let scale: f64 = std::env::var("QUORATE_PROOF").map_or(0.1, |scale| scale.parse().unwrap());
    for seed in 0..(300.0 * scale) as u64 {
        run(seed).await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

#[tokio::test]
async fn every_mistake_about_transactions_is_found() {
    'bugs: for bug in [
        Bug::BackupIgnoresIntent,
        Bug::BackupIgnoresSaved,
        Bug::BackupIgnoresExpiry,
        Bug::BackupSkipsPull,
        Bug::BackupStoresPending,
        Bug::LogReadTooEarly,
        Bug::LogPositionTooLate,
    ] {
        CURRENT.set(Some(bug));
        for seed in 0..200 {
            if run(seed).await.is_err() {
                continue 'bugs;
            }
        }
        panic!("no seed finds {bug:?}");
    }
}

async fn run(seed: u64) -> Result<()> {
    let (random, [repository, _], bank) = (&mut Random::new(seed), repositories(), Bank::new(seed));
    let mut published = Vec::new();
    for _ in 0..8 {
        (0..random.below(10)).for_each(|_| bank.step());
        if random.below(12) == 0 {
            bank.cluster.log.borrow_mut().iter_mut().for_each(|(_, key)| *key = None);
        }
        let (crashes, expires) = (random.below(6) == 0, random.below(6) == 0);
        bank.cluster.down.set(Some(random.index(12)));
        bank.cluster.pages_left.set(if crashes { random.below(40) } else { u64::MAX });
        bank.requests_left.set(if expires { random.below(40) } else { u64::MAX });
        bank.pace.set(*random.choose(&[1, 1, 4]));
        let announcement = Announcement::default();
        match export(&bank, bank.cluster.tick(), Some(&announcement), &repository, LEASE, async || ()).await {
            Ok(summary) => published.push(summary.id),
            Err(error) if !crashes && !expires => return Err(error),
            Err(_) => {}
        }
        check(bank.state.borrow().running.iter().all(|id| *id == RIVAL), "a backup is still announced")?;
    }
    check(ids(&repository).await? == published, "a backup that failed is listed")?;
    for id in published {
        check_backup(&repository, &id).await?;
    }
    Ok(())
}

async fn check_backup(repository: &Repository, id: &str) -> Result<()> {
    let manifest = Manifest::find(repository, Some(id)).await?;
    let is_plain = |(_, bytes): &(StoreKey, Bytes)| !record::has_intents(bytes) && !record::has_saved(bytes);
    let visit = async |records: Records| check(records.iter().all(is_plain), "a record has pending state");
    for (span, range) in manifest.spans() {
        LayerReader::new(repository, &manifest.layers).visit(span, range, &visit).await?;
    }
    let empty = Model::new(1, 0);
    restore(repository, id, &Selection::default(), &empty).await?;
    let balance = |values: Vec<(Bytes, u64)>| str::from_utf8(&values[0].0).unwrap().parse::<u64>().unwrap();
    let total: u64 = empty.contents().into_values().map(balance).sum();
    check(total == BALANCE * ACCOUNTS as u64 / 2, "a backup has a part of a transfer")
}

fn address(account: usize) -> Address {
    Address::named(STRONG, None, account.to_string().into())
}

fn value(balance: u64) -> Option<Bytes> {
    (balance > 0).then(|| balance.to_string().into())
}

impl Bank {
    fn new(seed: u64) -> Self {
        let (mut random, mut accounts) = (Random::new(!seed), vec![Account::default(); ACCOUNTS]);
        let mut cluster = Model::new(*random.choose(&[3, 5]), random.below(4) as u8);
        cluster.has_logs = !seed.is_multiple_of(4);
        for (number, account) in accounts.iter_mut().enumerate().take(ACCOUNTS / 2) {
            account.balance = BALANCE;
            cluster.put(&address(number), BALANCE.to_string());
        }
        let (is_secondary, running) = (random.below(3) == 0, Vec::from_iter((random.below(3) == 0).then_some(RIVAL)));
        let state =
            State { random, accounts, transfers: Vec::new(), running, are_used: false, lagging: VecDeque::new() };
        Self { cluster, is_secondary, state: state.into(), pace: Cell::new(0), requests_left: Cell::new(u64::MAX) }
    }

    /// What happens before a request of the backup is answered.
    fn elapse(&self) {
        self.requests_left.update(|left| left.saturating_sub(1));
        if self.requests_left.get() == 0 {
            self.state.borrow_mut().running.retain(|id| *id == RIVAL);
        }
        let steps = self.state.borrow_mut().random.below(self.pace.get() + 1);
        (0..steps).for_each(|_| self.step());
    }

    fn step(&self) {
        let state = &mut *self.state.borrow_mut();
        match state.random.below(10) {
            0..2 => self.prepare(state),
            2 => {
                let account = state.random.index(ACCOUNTS);
                let State { accounts, running, .. } = state;
                if accounts[account].saved.extract_if(.., |id, _| !running.contains(id)).count() > 0 {
                    self.write(state, account);
                }
            }
            3..5 if self.is_secondary => self.replicate(state, 1),
            _ if state.transfers.is_empty() => {}
            _ => {
                let transfer = state.random.index(state.transfers.len());
                self.advance(state, transfer);
            }
        }
    }

    fn prepare(&self, state: &mut State) {
        let [from, to] = [(); 2].map(|()| state.random.index(ACCOUNTS));
        let (source, target) = (&state.accounts[from], &state.accounts[to]);
        if from == to || source.balance == 0 || source.has_intent || target.has_intent {
            return;
        }
        let amount = source.balance.min(1 + state.random.below(2 * BALANCE));
        let writes = vec![(from, source.balance - amount), (to, target.balance + amount)];
        state.transfers.push(Transfer { writes, exclusions: None });
        for account in [from, to] {
            state.accounts[account].has_intent = true;
            self.write(state, account);
        }
    }

    /// Commits a transfer, or resolves one of its intents.
    fn advance(&self, state: &mut State, transfer: usize) {
        let Transfer { writes, exclusions } = &mut state.transfers[transfer];
        let Some(exclusions) = exclusions else {
            (*exclusions, state.are_used) = (Some(state.running.clone()), true);
            return;
        };
        let (number, balance) = writes.swap_remove(state.random.index(writes.len()));
        let account = &mut state.accounts[number];
        account.saved.retain(|id, _| state.running.contains(id));
        for id in exclusions {
            account.saved.entry(*id).or_insert(account.balance);
        }
        (account.balance, account.has_intent) = (balance, false);
        state.transfers.retain(|transfer| !transfer.writes.is_empty());
        self.write(state, number);
    }

    fn write(&self, state: &mut State, number: usize) {
        let Account { balance, has_intent, saved } = &state.accounts[number];
        let attempt = AttemptId { record: [0; 16], number: 1 };
        let intent = Intent { effect: Effect::Delete, attempt, token: 0, priority: 0, since_ms: 0 };
        let saved =
            saved.iter().map(|(id, balance)| Saved { backup: *id, clock: 1, expires: 0, value: value(*balance) });
        let pending = Pending { intents: Vec::from_iter(has_intent.then_some(intent)), saved: saved.collect() };
        let mut object = self.cluster.mint(&address(number), value(*balance).map(|value| (value, 0)), false);
        object.register.as_mut().unwrap().pending = (!pending.is_empty()).then(|| pending.into());
        state.lagging.push_back((number, object));
        if !self.is_secondary {
            self.replicate(state, 1);
        }
    }

    /// Stores the oldest lagging writes, each on at least a majority.
    fn replicate(&self, state: &mut State, count: usize) {
        let nodes = self.cluster.all().end;
        for (number, object) in state.lagging.drain(..count.min(state.lagging.len())) {
            let owners = state.random.shuffled(nodes as u32).into_iter().map(|node| node as usize);
            self.cluster.store(&address(number), &object, owners.take(nodes / 2 + 1 + state.random.index(6)));
        }
    }

    /// Waits for the account's intent, and returns what it has saved for the backup, or else its balance.
    fn read_account(&self, id: u64, address: &Address) -> Vec<Sibling> {
        let (state, number) =
            (&mut *self.state.borrow_mut(), str::from_utf8(&address.key).unwrap().parse::<usize>().unwrap());
        let has_intent = |transfer: &Transfer| transfer.writes.iter().any(|(account, _)| *account == number);
        while let Some(transfer) = state.transfers.iter().position(has_intent) {
            self.advance(state, transfer);
        }
        let Account { balance, saved, .. } = &state.accounts[number];
        // An unchanged clock lets the backup keep the record that it has read.
        let stored = self.cluster.acknowledged.borrow();
        let clock = stored.get(&address.store_key).map_or(1, |(_, object)| object.versions[0].clock);
        let sibling = |value: Bytes| Sibling {
            value_bytes: value.len() as u32,
            hash: value_hash(&value),
            value,
            clock,
            expires: 0,
        };
        Vec::from_iter(value(*saved.get(&id).unwrap_or(balance)).map(sibling))
    }
}

impl Cluster for Bank {
    fn placement(&self, key: &StoreKey) -> Placement {
        self.cluster.placement(key)
    }

    fn is_strong(&self, bucket: &[u8]) -> bool {
        self.cluster.is_strong(bucket)
    }

    async fn export(&self, node: NodeIndex, request: ExportRequest) -> Result<ExportPage> {
        self.elapse();
        let mut page = self.cluster.export(node, request).await?;
        page.records.iter_mut().for_each(|record| record.is_accepted &= !self.is_secondary);
        Ok(page)
    }

    async fn changes(&self, node: NodeIndex, cursor: Vec<u64>) -> Result<LogPage> {
        self.elapse();
        self.cluster.changes(node, cursor).await
    }

    async fn announce(&self, action: BackupAction) -> Result<TransactionState> {
        self.elapse();
        let id = match action {
            BackupAction::BeginBackup => {
                let id = self.cluster.tick();
                self.state.borrow_mut().running.push(id);
                // The wait for the coordinators' leases.
                (0..8).for_each(|_| self.elapse());
                id
            }
            BackupAction::RenewBackup { id } => id,
            BackupAction::EndBackup { id } => {
                self.state.borrow_mut().running.retain(|running| *running != id);
                id
            }
            other => unreachable!("{other:?} is no part of an announcement"),
        };
        let state = self.state.borrow();
        let backup = state.running.contains(&id).then_some(id);
        Ok(TransactionState { backup, are_used: state.are_used, are_remote: self.is_secondary })
    }

    async fn read_announced(&self, _: NodeIndex, id: u64, addresses: &[Address]) -> Result<Vec<Vec<Sibling>>> {
        self.elapse();
        let count = 1 + self.state.borrow_mut().random.index(addresses.len());
        Ok(addresses[..count].iter().map(|address| self.read_account(id, address)).collect())
    }

    async fn pull(&self, _: NodeIndex, _: &StoreKey) -> Result<()> {
        self.replicate(&mut self.state.borrow_mut(), usize::MAX);
        Ok(())
    }

    async fn read(&self, _: &Address) -> Result<Vec<Sibling>> {
        unreachable!("an announced backup reads under its ID")
    }

    async fn import(&self, _: NodeIndex, _: u64, _: Vec<Bytes>) -> Result<()> {
        unreachable!("backups are restored into other clusters")
    }

    async fn replace(&self, _: &Address, _: &[(Bytes, u64)]) -> Result<()> {
        unreachable!("backups are restored into other clusters")
    }
}
