//! A bank in a ranged keyspace: transfers over two ranges with different leaders, and splits while transfers go on.
//!
//! The keyspace begins with the first of these acts. From then on all accounts are read twice a second, and every read checks their sum.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use flotilla_ranges::pb;
use pb::change_request::Change;
use pb::check::Is;
use pb::operation::Op;
use pb::ranged_client::RangedClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::accounts::{Account, Accounts, EACH, NAMES, Range, TOTAL};
use super::acts::PATIENCE;
use super::picture::Member;
use super::running::Demo;

const KEYSPACE: &str = "bank";
/// The first account of the second range.
const HALF: usize = NAMES.len() / 2;
const AMOUNT: i64 = 20;
/// Attempts of a transfer, if another client changes its accounts meanwhile.
const ATTEMPTS: usize = 10;
const AGAIN_AFTER: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A look that takes longer is given up: its member may have been cut off.
const LOOK_MAX: Duration = Duration::from_secs(3);

/// A transfer that took effect.
struct Paid {
    /// Payer and payee, with their amounts before it.
    accounts: [Account; 2],
    affected: Vec<pb::AffectedRange>,
}

fn put(name: &'static str, amount: i64) -> Op {
    let (key, value) = (name.into(), amount.to_string().into());
    Op::Put(pb::Put { key, value })
}

fn check(name: &'static str, is: Is) -> Op {
    Op::Check(pb::Check {
        key: name.into(),
        is: Some(is),
        ..pb::Check::default()
    })
}

fn request(operations: impl IntoIterator<Item = Op>) -> pb::ExecuteRequest {
    let operations = operations.into_iter();
    pb::ExecuteRequest {
        keyspace: KEYSPACE.to_owned(),
        operations: operations
            .map(|op| pb::Operation { op: Some(op) })
            .collect(),
        ..pb::ExecuteRequest::default()
    }
}

/// Keeps the accounts of the picture up to date, once there are any.
pub(super) async fn watch(demo: Rc<Demo>) {
    loop {
        sleep(LOOK_EVERY).await;
        if demo.picture().seen.accounts.is_some() {
            // Without an answer the last one stays.
            drop(timeout(LOOK_MAX, demo.read_accounts()).await);
        }
    }
}

impl Demo {
    /// Moves an amount between accounts in two ranges, which have different leaders.
    pub(super) async fn transfer(&self) -> Result<(), String> {
        let accounts = self.open_bank().await?;
        let turn = self.picture().seen.transfers;
        let names = [turn, turn + HALF].map(|at| NAMES[at % NAMES.len()]);
        self.lead_apart(&accounts, names).await?;
        let paid = self.pay(names).await?;
        self.picture().seen.transfers += 1;
        let accounts = self.read_accounts().await?;
        let mut picture = self.picture();
        let leaders = paid.affected.iter();
        let leaders = leaders.map(|range| picture.name_of(range.leader).unwrap_or("nobody"));
        let [(from, has), (to, had)] = paid.accounts;
        let text = format!(
            "you moved {AMOUNT} from {from} to {to}, in ranges led by {}; the sum is {}",
            Vec::from_iter(leaders).join(" and "),
            accounts.sum()
        );
        let by_hand = format!(
            "flotilla txn -k {KEYSPACE} 'check {from} = {has}' 'check {to} = {had}' 'put {from} {}' 'put {to} {}'",
            has - AMOUNT,
            had + AMOUNT
        );
        picture.say_with(text, by_hand);
        Ok(())
    }

    /// Splits the largest range in the middle, while the two accounts beside the new boundary pay each other.
    pub(super) async fn split(&self) -> Result<(), String> {
        let before = self.open_bank().await?;
        // A split waits for members that lag, and H could not bring them back meanwhile.
        if !self.picture().members.iter().all(Member::is_reached) {
            return Err("a split needs all members to be healthy: press H to heal them".to_owned());
        }
        let range = before.largest();
        let range =
            range.ok_or("each account already has its own range: nothing is left to split")?;
        let middle = range.accounts.len() / 2;
        let names @ [left, right] = [middle - 1, middle].map(|at| range.accounts[at].0);
        self.picture().say_with(
            format!(
                "you split {} at {right}, while {left} and {right} pay each other",
                range.title()
            ),
            format!("flotilla ranges split {KEYSPACE} {right}"),
        );
        let is_over = Cell::new(false);
        let split = async {
            let done = self
                .change("splitting the range", KEYSPACE, Change::Split(right.into()))
                .await;
            is_over.set(true);
            done
        };
        let pay = async {
            let mut transfers = 0;
            while !is_over.get() {
                self.pay([left, right]).await?;
                self.pay([right, left]).await?;
                transfers += 2;
            }
            Ok(transfers)
        };
        let (split, transfers) = tokio::join!(split, pay);
        let transfers = split.and(transfers)?;
        self.lead_apart(&self.read_accounts().await?, names).await?;
        let after = self.read_accounts().await?;
        let (left, right) = (after.find(left)?.0.title(), after.find(right)?.0.title());
        let sum = after.sum();
        self.picture().say(format!(
            "done: {left} and {right} are two ranges now; after {transfers} transfers the sum is {sum}"
        ));
        Ok(())
    }

    /// Creates the keyspace and its accounts, unless they are there, and reads them.
    async fn open_bank(&self) -> Result<Accounts, String> {
        if !self.picture().has_majority() {
            return Err("this needs a majority of the members: press H to heal them".to_owned());
        }
        if self.picture().seen.accounts.is_none() {
            let create = pb::CreateRequest {
                name: KEYSPACE.to_owned(),
                split_keys: vec![NAMES[HALF].into()],
                ..pb::CreateRequest::default()
            };
            self.picture().say_with(
                format!("the bank opens: {} accounts in two ranges", NAMES.len()),
                format!("flotilla ranges create {KEYSPACE} --split {}", NAMES[HALF]),
            );
            let what = "opening the bank";
            self.ask_ranges(what, async |mut client| client.create(create.clone()).await)
                .await?;
            // The check lets a second copy of the request change nothing.
            let is_new = check(NAMES[0], Is::Present(false));
            let puts = NAMES.map(|name| put(name, EACH));
            self.execute(what, request(puts.into_iter().chain([is_new])))
                .await?;
        }
        self.read_accounts().await
    }

    /// Reads all accounts in one transaction, checks their sum, and shows them.
    async fn read_accounts(&self) -> Result<Accounts, String> {
        let what = "reading the accounts";
        let gets = NAMES.map(|name| Op::Get(pb::Get { key: name.into() }));
        let read = self.execute(what, request(gets)).await?;
        let pairs = read.results.into_iter().flat_map(|result| match result.is {
            Some(pb::result::Is::Found(found)) => found.pairs,
            _ => Vec::new(),
        });
        let listed = self.ask_ranges(what, async |mut client| {
            let keyspace = KEYSPACE.to_owned();
            client.list(pb::ListRequest { keyspace }).await
        });
        let ranges = listed.await?.keyspaces.pop().unwrap_or_default().ranges;
        let accounts = Accounts::new(read.timestamp, &Vec::from_iter(pairs), &ranges);
        let mut picture = self.picture();
        let sum = accounts.sum();
        if sum != TOTAL && picture.seen.wrong_sum.replace(sum) != Some(sum) {
            picture.say(format!(
                "the sum of the accounts is {sum}, and should be {TOTAL}"
            ));
        }
        let shown = &mut picture.seen.accounts;
        if shown.as_ref().is_none_or(|shown| shown.at <= accounts.at) {
            *shown = Some(accounts.clone());
        }
        Ok(accounts)
    }

    /// Moves the amount from the first account to the second, exactly once.
    async fn pay(&self, [from, to]: [&'static str; 2]) -> Result<Paid, String> {
        for _ in 0..ATTEMPTS {
            let all = self.read_accounts().await?;
            let accounts @ [(_, has), (_, had)] = [all.find(from)?.1, all.find(to)?.1];
            let checks =
                accounts.map(|(name, amount)| check(name, Is::Value(amount.to_string().into())));
            let puts = [put(from, has - AMOUNT), put(to, had + AMOUNT)];
            let request = pb::ExecuteRequest {
                request_id: rand::random::<[u8; 16]>().to_vec().into(),
                since: all.at,
                ..request(checks.into_iter().chain(puts))
            };
            let answer = self.execute("the transfer", request).await?;
            if answer.status() == pb::execute_response::Status::Committed {
                let affected = answer.affected;
                return Ok(Paid { accounts, affected });
            }
        }
        Err("nothing was moved: another client keeps changing the accounts".to_owned())
    }

    /// If one member leads the ranges of both accounts, it hands the second to the member that leads the fewest.
    async fn lead_apart(&self, accounts: &Accounts, names: [&str; 2]) -> Result<(), String> {
        let (first, second) = (accounts.find(names[0])?.0, accounts.find(names[1])?.0);
        if first.leader != second.leader {
            return Ok(());
        }
        let (to, name) = {
            let picture = self.picture();
            let led = |id| {
                accounts
                    .ranges
                    .iter()
                    .filter(move |range: &&Range| range.leader == id)
            };
            let others = picture
                .serving()
                .filter(|member| member.status.id != first.leader);
            let other = others.min_by_key(|member| (member.is_slow, led(member.status.id).count()));
            let other = other.ok_or("no other member can lead a range: press H to heal them")?;
            (other.status.id, other.name.clone())
        };
        let range = second.number;
        self.lead(range, to).await?;
        self.picture().say_with(
            format!("{name} now leads the range {}", second.title()),
            format!("flotilla ranges lead {KEYSPACE} {range} {to:x}"),
        );
        Ok(())
    }

    /// Transfers the leadership of a range, in whichever keyspace has it.
    pub(super) async fn lead(&self, range: u64, to: u64) -> Result<(), String> {
        let what = "transferring the leadership of a range";
        let listed = self.ask_ranges(what, async |mut client| {
            client.list(pb::ListRequest::default()).await
        });
        let mut all = listed.await?.keyspaces.into_iter();
        let keyspace = all.find(|one| one.ranges.iter().any(|one| one.number == range));
        let keyspace = keyspace.ok_or_else(|| format!("range {range} does not exist"))?;
        self.change(what, &keyspace.name, Change::Lead(pb::Lead { range, to }))
            .await
    }

    async fn execute(
        &self,
        what: &str,
        request: pb::ExecuteRequest,
    ) -> Result<pb::ExecuteResponse, String> {
        self.ask_ranges(what, async |mut client| {
            client.execute(request.clone()).await
        })
        .await
    }

    async fn change(&self, what: &str, keyspace: &str, change: Change) -> Result<(), String> {
        let request = pb::ChangeRequest {
            keyspace: keyspace.to_owned(),
            change: Some(change),
        };
        let changed = self.ask_ranges(what, async |mut client| {
            client.change(request.clone()).await
        });
        changed.await.map(drop)
    }

    /// Sends a request that may be repeated to one member after the other, until one answers or refuses it for good.
    async fn ask_ranges<T>(
        &self,
        what: &str,
        ask: impl AsyncFn(RangedClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, String> {
        let (begun, mut turn) = (Instant::now(), 0);
        let mut reason = "no member is reachable".to_owned();
        while let Some(left) = PATIENCE.checked_sub(begun.elapsed()) {
            let ports = Vec::from_iter(self.picture().serving().map(|member| member.ports.0));
            if let Some(port) = ports.iter().cycle().nth(turn) {
                let client = RangedClient::new(self.load.channel_to(*port));
                let status = match timeout(left, ask(client)).await {
                    Ok(Ok(answer)) => return Ok(answer.into_inner()),
                    Ok(Err(status)) => status,
                    Err(_) => break,
                };
                status.message().clone_into(&mut reason);
                if matches!(
                    status.code(),
                    Code::AlreadyExists
                        | Code::Unimplemented
                        | Code::Unauthenticated
                        | Code::PermissionDenied
                ) {
                    break;
                }
            }
            turn += 1;
            sleep(AGAIN_AFTER).await;
        }
        Err(format!("{what} did not complete: {reason}"))
    }
}
