//! Checks the journal against the guarantees of the manual.
//!
//! Some records are wrong at once: a duplicate, a message out of order, two holders or a falling
//! fencing token. A loss or a feature that has stopped shows only as a wait that does not end, so
//! the operator polls [`Checker::unmet_guarantees`] after each step.

use std::collections::{BTreeMap, BTreeSet};

use crate::Outcome;
use crate::journal::{Feature, Incarnation, Item, Position, Record, Status, Way};
use crate::tally::Tally;

#[derive(Default)]
pub(crate) struct Checker {
    running: BTreeMap<usize, Running>,
    /// Who has received each item.
    receivers: BTreeMap<Item, Vec<Incarnation>>,
    /// The calls whose error said that they had not run.
    not_run: BTreeSet<Item>,
    /// When the latest item of each feature, sender and receiver began.
    progress: BTreeMap<(Feature, Incarnation, Incarnation), Position>,
    /// The turns of each pair's lease.
    turns: BTreeMap<[usize; 2], Vec<Turn>>,
    /// The latest server of each key, and its fencing token.
    servers: BTreeMap<String, (Incarnation, u64)>,
    refusal: Option<String>,
    tally: Tally,
}

/// A node that runs.
struct Running {
    incarnation: Incarnation,
    subscribed: Option<Position>,
    is_ready: bool,
    members: BTreeSet<Incarnation>,
    /// The items that must reach this node, and have neither arrived nor been reported as lost.
    expected: BTreeSet<Item>,
    /// How many losses were reported by their count, and are not yet matched with an item.
    missed: BTreeMap<Feature, u64>,
    /// Earlier publications may be lost.
    last_gap: Position,
    /// Earlier plain messages of that sender may be lost.
    last_monitor: BTreeMap<Incarnation, Position>,
    /// When the latest value of each way and peer began that this node has decoded.
    decoded: BTreeMap<(Way, usize), Position>,
}

/// A time in which a node has certainly held a lease.
#[derive(Clone, Copy)]
struct Turn {
    holder: Incarnation,
    from: Position,
    until: Position,
    token: u64,
}

impl Checker {
    pub(crate) fn on_start(&mut self, incarnation: Incarnation) {
        let running = Running {
            incarnation,
            subscribed: None,
            is_ready: false,
            members: BTreeSet::new(),
            expected: BTreeSet::new(),
            missed: BTreeMap::new(),
            last_gap: 0,
            last_monitor: BTreeMap::new(),
            decoded: BTreeMap::new(),
        };
        self.running.insert(incarnation.node, running);
    }

    /// Excuses the items that the node still expects, because even an acknowledged message may
    /// end in the mailbox of a receiver that exits.
    pub(crate) fn on_stop(&mut self, node: usize) {
        self.running.remove(&node);
    }

    pub(crate) fn on_record(
        &mut self,
        now: Position,
        author: Incarnation,
        record: Record,
    ) -> Outcome {
        let running = self.running.get_mut(&author.node).ok_or("a stopped node has written")?;
        match record {
            Record::Subscribed => running.subscribed = Some(now),
            Record::Ready => running.is_ready = true,
            Record::Refused(error) => self.refusal = Some(error),
            Record::Sent { item, to, status } => self.on_sent(item, to, status)?,
            Record::Received { item, is_neighbor } => {
                running.expected.remove(&item);
                self.on_received(item, author, is_neighbor)?;
            }
            Record::Missed(feature, count) => {
                *running.missed.entry(feature).or_default() += count;
                self.tally.row(feature).reports += 1;
            }
            Record::Gap => {
                running.last_gap = now;
                self.tally.row(Feature::Topics).reports += 1;
            }
            Record::Decoded { way, peer, began } => _ = running.decoded.insert((way, peer), began),
            Record::MonitorFired(node) => {
                if let Some(receiver) = self.running.get_mut(&node) {
                    receiver.last_monitor.insert(author, now);
                }
                self.tally.row(Feature::Messages).reports += 1;
            }
            Record::Members(members) => running.members = BTreeSet::from_iter(members),
            Record::Held { rival, from, until, token } => {
                self.on_held(rival, Turn { holder: author, from, until, token })?;
            }
            Record::Activated { key, token } => self.on_activated(key, author, token)?,
            Record::Served { key, token } => {
                let (latest, latest_token) = self.servers[&key];
                if (latest, latest_token) != (author, token) {
                    return Err(format!(
                        "two servers: {author} serves {key} after {latest} has started it"
                    )
                    .into());
                }
            }
        }
        Ok(())
    }

    pub(crate) fn unready_nodes(&self) -> Vec<String> {
        let unready = self.running.values().filter(|node| !node.is_ready);
        unready.map(|node| format!("{} is not ready", node.incarnation)).collect()
    }

    /// Lists what has not worked after `since`, and the unreported losses before it.
    pub(crate) fn unmet_guarantees(&self, since: Position) -> Vec<String> {
        let all = BTreeSet::from_iter(self.running.values().map(|node| node.incarnation));
        let mut unmet = Vec::new();
        for node in self.running.values() {
            let receiver = node.incarnation;
            if node.members != all {
                let members = Vec::from_iter(node.members.iter().map(ToString::to_string));
                unmet.push(format!("wrong group: {receiver} lists {}", members.join(", ")));
            }
            for peer in all.iter().filter(|peer| **peer != receiver) {
                let is_stalled = |way: &&Way| node.decoded.get(&(**way, peer.node)) <= Some(&since);
                let stalled = Way::ALL.iter().filter(is_stalled);
                unmet.extend(
                    stalled.map(|way| format!("no progress: {way:?} from {peer} to {receiver}")),
                );
            }
            for feature in Feature::ALL {
                for &sender in all.iter().filter(|sender| **sender != receiver) {
                    if self.progress.get(&(feature, sender, receiver)) <= Some(&since) {
                        unmet.push(format!("no progress: {feature:?} from {sender} to {receiver}"));
                    }
                }
                let lost =
                    Vec::from_iter(node.lost(feature, since).filter(|it| !node.is_excused(it)));
                let reported = node.missed.get(&feature).copied().unwrap_or(0);
                if lost.len() as u64 > reported {
                    unmet.push(format!(
                        "unreported loss: {receiver} lacks {} and was told of {reported}, first {}",
                        lost.len(),
                        lost[0],
                    ));
                }
            }
        }
        unmet
    }

    /// Writes off the reported losses before `since`, so that no report counts twice.
    pub(crate) fn on_settled(&mut self, since: Position) {
        for node in self.running.values_mut() {
            for feature in Feature::ALL {
                for item in Vec::from_iter(node.lost(feature, since)) {
                    node.expected.remove(&item);
                    self.tally.row(feature).lost += 1;
                    if !node.is_excused(&item) {
                        *node.missed.entry(feature).or_default() -= 1;
                    }
                }
            }
        }
    }

    /// The error of a join that has failed because of the nodes' versions.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// Whether anything has passed from one node to another.
    pub(crate) fn has_traffic(&self) -> bool {
        self.progress.keys().any(|(_, sender, receiver)| sender != receiver)
    }

    pub(crate) const fn tally(&self) -> &Tally {
        &self.tally
    }

    fn on_sent(&mut self, item: Item, to: Option<usize>, status: Status) -> Outcome {
        let receivers = self.receivers.get(&item).map(Vec::as_slice).unwrap_or_default();
        if status != Status::Succeeded {
            self.tally.row(item.feature).errors += 1;
        }
        match (status, item.feature) {
            (Status::NotRun, _) => {
                self.not_run.insert(item);
                return self.check_not_run(item);
            }
            // Nobody is told of a lost group message.
            (Status::Failed, _) | (_, Feature::Groups) => {}
            (_, Feature::Calls | Feature::Keyed) if receivers.is_empty() => {
                return Err(format!("unreported loss: {item} has a reply, but has not run").into());
            }
            (_, Feature::Calls | Feature::Keyed) => {}
            _ => {
                for (&number, node) in &mut self.running {
                    let is_target = to.is_none_or(|to| to == number);
                    let was_subscribed = node.subscribed.is_some_and(|at| at < item.began);
                    if is_target && was_subscribed && !receivers.contains(&node.incarnation) {
                        node.expected.insert(item);
                    }
                }
            }
        }
        Ok(())
    }

    fn on_received(&mut self, item: Item, receiver: Incarnation, is_neighbor: bool) -> Outcome {
        let receivers = self.receivers.entry(item).or_default();
        let is_duplicate = |earlier: &&Incarnation| match item.feature {
            // A restarted node may get these again.
            Feature::Acknowledged | Feature::Broadcasts => **earlier == receiver,
            Feature::Groups | Feature::Topics => earlier.node == receiver.node,
            _ => true,
        };
        if let Some(earlier) = receivers.iter().find(is_duplicate) {
            return Err(
                format!("duplicate: {item} has reached {earlier}, and then {receiver}").into()
            );
        }
        let is_replay = receivers.iter().any(|earlier| earlier.node == receiver.node);
        receivers.push(receiver);
        self.check_not_run(item)?;

        let latest = self.progress.entry((item.feature, item.sender, receiver)).or_default();
        if item.began < *latest && matches!(item.feature, Feature::Messages | Feature::Topics) {
            return Err(format!("out of order: {receiver} got {item} after item {latest}").into());
        }
        *latest = item.began.max(*latest);

        let row = self.tally.row(item.feature);
        if is_replay {
            row.replays += 1;
        } else if item.sender.node != receiver.node {
            row.count(item.sender.side, receiver.side, is_neighbor);
        }
        Ok(())
    }

    fn check_not_run(&self, item: Item) -> Outcome {
        if self.not_run.contains(&item) && self.receivers.contains_key(&item) {
            return Err(format!("unsafe retry: {item} has run, but its error denies that").into());
        }
        Ok(())
    }

    fn on_held(&mut self, rival: usize, turn: Turn) -> Outcome {
        let me = turn.holder.node;
        let turns = self.turns.entry([me.min(rival), me.max(rival)]).or_default();
        // A starved holder can record its turn after later ones.
        let index = turns.partition_point(|earlier| earlier.from < turn.from);
        turns.insert(index, turn);

        for pair in turns[index.saturating_sub(1)..].windows(2) {
            let earlier = pair[0];
            let later = pair[1];
            if later.from < earlier.until {
                return Err(format!(
                    "two holders: {} and {} share a lease",
                    earlier.holder, later.holder
                )
                .into());
            }
            check_tokens("a lease", (earlier.holder, earlier.token), (later.holder, later.token))?;
        }

        if let Some(earlier) = turns[..index].last().filter(|earlier| earlier.holder.node != me) {
            self.progress.insert((Feature::Leases, earlier.holder, turn.holder), earlier.from);
            self.tally.row(Feature::Leases).count(earlier.holder.side, turn.holder.side, true);
        }
        Ok(())
    }

    fn on_activated(&mut self, key: String, host: Incarnation, token: u64) -> Outcome {
        if let Some(&earlier) = self.servers.get(&key) {
            check_tokens(&key, earlier, (host, token))?;
            self.tally.key_moves.count(earlier.0.side, host.side, true);
        }
        self.servers.insert(key, (host, token));
        Ok(())
    }
}

impl Running {
    fn lost(&self, feature: Feature, before: Position) -> impl Iterator<Item = Item> {
        let due = self.expected.iter().copied().take_while(move |item| item.began <= before);
        due.filter(move |item| item.feature == feature)
    }

    /// Whether a report without a count covers the item.
    fn is_excused(&self, item: &Item) -> bool {
        match item.feature {
            Feature::Messages => self.last_monitor.get(&item.sender) > Some(&item.began),
            Feature::Topics => self.last_gap > item.began,
            _ => false,
        }
    }
}

fn check_tokens(
    subject: &str,
    (earlier, earlier_token): (Incarnation, u64),
    (later, later_token): (Incarnation, u64),
) -> Outcome {
    if later_token > earlier_token {
        return Ok(());
    }
    Err(format!(
        "falling fencing token: {subject} had {earlier_token} on {earlier}, and then \
         {later_token} on {later}"
    )
    .into())
}
