//! Measures transactions: transfers between accounts on Quorate and etcd, and checkouts of one item on Quorate.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::random::Random;
use quorate::{Bucket, Client, ConflictRule, Error};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::{Outcome, TIMEOUT, etcd::Etcd};

/// The opening balance of each account, and the stock of the item. No run exhausts it.
const PLENTY: i64 = 1_000_000_000;

/// One turn, on keys of its own.
#[derive(Debug, Deserialize)]
pub(crate) struct Turn {
    method: Method,
    endpoint: String,
    /// Begins all keys of the turn.
    prefix: String,
    accounts: u64,
    buyers: usize,
    seconds: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Method {
    /// A transfer is one commit of two increments.
    Increments,
    /// A transfer reads both accounts, commits if they are unchanged, and otherwise begins again.
    CompareAndRetry,
    /// The same on etcd, whose failed transaction also reads the accounts for the next try.
    Etcd,
    /// A checkout is one commit of the order and an increment.
    Checkout,
    /// A checkout reserves stock under the order's ID, with single-key operations.
    Reservations,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Figures {
    per_second: f64,
    slowest_ms: f64,
    errors: u64,
}

#[derive(Deserialize, Serialize)]
struct Stock {
    left: i64,
    held: BTreeSet<String>,
}

impl Turn {
    pub(crate) async fn measure(self) -> Outcome<Figures> {
        match self.method {
            Method::Increments | Method::CompareAndRetry => self.transfers().await,
            Method::Etcd => self.transfers_on_etcd().await,
            Method::Checkout | Method::Reservations => self.checkouts().await,
        }
    }

    async fn transfers(&self) -> Outcome<Figures> {
        let ((db, bank), accounts, method) = (self.connect().await?, self.accounts(), self.method);
        bank.put_many(accounts.iter().map(|account| (account.clone(), PLENTY.to_string()))).await?;
        let (pick, reader) = (self.pairs(), bank.clone());
        let figures = self.run(async move |_| {
            let [from, to] = pick();
            if method == Method::Increments {
                return Ok(db
                    .transaction()
                    .increment(&bank, from, -1)
                    .minimum(0)
                    .increment(&bank, to, 1)
                    .commit()
                    .await?);
            }
            loop {
                let mut transaction = db.transaction();
                let (source, target) = tokio::try_join!(bank.get(from.clone()), bank.get(to.clone()))?;
                for (account, found, by) in [(&from, source, -1), (&to, target, 1)] {
                    let found = found.ok_or("an account is missing")?;
                    let balance = found.text()?.parse::<i64>()? + by;
                    transaction = transaction.put(&bank, account.clone(), balance.to_string()).context(found.context());
                }
                match transaction.commit().await {
                    Err(Error::Conflict(_)) => {}
                    result => return Ok(result?),
                }
            }
        });
        let (figures, mut total) = (figures.await, 0);
        for found in reader.get_many(accounts).await? {
            total += found.ok_or("an account is missing")?.text()?.parse::<i64>()?;
        }
        if total == PLENTY * self.accounts as i64 { Ok(figures) } else { Err("the bank's total has changed".into()) }
    }

    async fn transfers_on_etcd(&self) -> Outcome<Figures> {
        let (etcd, pick) = (Etcd::connect(&self.endpoint, self.buyers).await?, self.pairs());
        etcd.open_accounts(&self.accounts(), PLENTY).await?;
        Ok(self.run(async move |_| etcd.transfer(pick()).await).await)
    }

    /// Each buyer has a client of its own, because one client would combine their updates of the stock.
    async fn checkouts(&self) -> Outcome<Figures> {
        let mut clients = Vec::new();
        for _ in 0..self.buyers {
            clients.push(self.connect().await?);
        }
        let (method, item, orders) = (self.method, format!("{}stock", self.prefix), Cell::new(0));
        let stock = serde_json::to_string(&Stock { left: PLENTY, held: BTreeSet::new() })?;
        clients[0].1.put(item.clone(), if method == Method::Checkout { PLENTY.to_string() } else { stock }).await?;
        let checkout = async move |buyer: usize| {
            let ((db, shop), order) = (&clients[buyer], format!("{item}/order/{}", orders.replace(orders.get() + 1)));
            if method == Method::Reservations {
                return check_out_by_reservation(shop, &item, &order).await;
            }
            let transaction = db.transaction().idempotency_key(&order).put(shop, &order, "1 tea").if_absent();
            Ok(transaction.increment(shop, &item, -1).minimum(0).commit().await?)
        };
        Ok(self.run(checkout).await)
    }

    async fn connect(&self) -> Outcome<(Client, Bucket)> {
        let db = Client::builder().endpoints(&self.endpoint).timeout(TIMEOUT).io_threads(1).connect().await?;
        let bucket = db.ensure_bucket("transactions").conflict_rule(ConflictRule::Strong).await?;
        Ok((db, bucket))
    }

    fn accounts(&self) -> Vec<String> {
        (0..self.accounts).map(|number| format!("{}{number}", self.prefix)).collect()
    }

    /// Draws two different accounts.
    fn pairs(&self) -> impl Fn() -> [String; 2] + use<> {
        let (random, accounts) = (RefCell::new(Random::new(1)), self.accounts());
        move || {
            let mut random = random.borrow_mut();
            let from = random.index(accounts.len());
            [from, (from + 1 + random.index(accounts.len() - 1)) % accounts.len()].map(|at| accounts[at].clone())
        }
    }

    /// Each buyer repeats its step without a pause. Steps that end after the turn's time don't count toward the rate.
    async fn run(&self, step: impl AsyncFn(usize) -> Outcome<()> + 'static) -> Figures {
        let (until, seconds) = (Instant::now() + Duration::from_secs_f64(self.seconds), self.seconds);
        let (shared, mut buyers) = (Rc::new((step, RefCell::new(Figures::default()))), JoinSet::new());
        for buyer in 0..self.buyers {
            let shared = Rc::clone(&shared);
            buyers.spawn_local(async move {
                while let Some(began) = Some(Instant::now()).filter(|now| *now < until) {
                    let result = (shared.0)(buyer).await;
                    let mut figures = shared.1.borrow_mut();
                    figures.slowest_ms = figures.slowest_ms.max(began.elapsed().as_secs_f64() * 1e3);
                    figures.errors += u64::from(result.is_err());
                    figures.per_second += f64::from(result.is_ok() && Instant::now() < until) / seconds;
                }
            });
        }
        buyers.join_all().await;
        shared.1.take()
    }
}

/// The checkout recipe of release 0.4.0, which survives a crash at any step without transactions.
async fn check_out_by_reservation(shop: &Bucket, item: &str, order: &str) -> Outcome<()> {
    let (stock, intents) = (shop.json::<Stock>(), shop.group("checkouts"));
    intents.put(order, "1 tea").await?;
    // The recipe makes this read in every try of the update.
    let is_new = !shop.exists(order).await?;
    let reserve = |mut old: Vec<Stock>| {
        let mut stock = old.remove(0);
        stock.left -= i64::from(is_new && stock.held.insert(order.to_owned()));
        stock
    };
    stock.update(item, reserve).await?;
    let is_placed = stock.get_value(item).await?.is_some_and(|stock| stock.held.contains(order));
    shop.json::<bool>().update(order, |old| old.first().copied().unwrap_or(is_placed)).await?;
    shop.get(order).await?;
    let settle = |mut old: Vec<Stock>| {
        let mut stock = old.remove(0);
        stock.held.remove(order);
        stock
    };
    stock.update(item, settle).await?;
    intents.delete(order).await?;
    Ok(())
}
