//! Executes control requests.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use partisan_proto::config::ManagerConfig;
use partisan_proto::types::write_checked;

use super::requests::{
    ConnectionRow, HealthRow, JoinRow, MemberRow, PeerRow, ProcessRow, Reply, Request, RosterRow,
    State, TreeRow,
};
use super::{Host, application, overlay, partitions, processes};
use crate::membership::{Address, CommandError, Tag};
use crate::messaging::{ChannelId, SendReliable};
use crate::service::text::time;
use crate::{Contact, GroupError, Node, NodeError, NodeName, SendOptions};
use partisan_proto::processes::groups::RosterEntry;

/// How long to wait for the members to report their tags.
const TAGS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the receiver of a message may take to acknowledge it.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Executes a request and returns the reply. For `Shutdown` and `Retire`, the caller must then stop
/// the node.
pub async fn perform(host: &Host, request: Request) -> Reply {
    let node = &host.node;
    let result = match request {
        Request::Members => return Reply::Members(members(host).await),
        Request::Roster => roster(node).await.map(Reply::Roster),
        Request::Connections => return Reply::Connections(connections(node)),
        Request::Peers => return Reply::Peers(peers(node).await),
        Request::Counters => return Reply::Counters(counters(node)),
        Request::Joins => joins(node).await.map(Reply::Joins),
        Request::Join { address, wait_ms } => join(node, &address, wait_ms).await.map(Reply::Done),
        Request::Leave => leave(node).await.map(Reply::Done),
        Request::Drain { node: name, undo } => drain(node, &name, undo).await.map(Reply::Done),
        Request::Remove { node: name } => remove(node, &name).await.map(Reply::Done),
        Request::Send { node: name, channel, text } => {
            send(node, &name, channel.as_deref(), &text).await.map(Reply::Done)
        }
        Request::Neighbors => return Reply::Neighbors(overlay::neighbors(node)),
        Request::Views => overlay::views(node).await.map(Reply::Views),
        Request::Tree { root } => tree(node, &root).await.map(Reply::Tree),
        Request::Partitions => {
            return Reply::Partitions(partitions::list(node, &host.heal_deadlines));
        }
        Request::Processes { node: of } => all_processes(node, of).await.map(Reply::Processes),
        Request::Overview { node: of } => overview(node, of).await,
        Request::Shards { key } => {
            Ok(Reply::Shards(application::shards(node, key.as_deref()).await))
        }
        Request::Whereis { node: of, name } => whereis(node, &of, &name).await.map(Reply::Done),
        Request::Calls => processes::calls(node).await.map(Reply::Calls),
        Request::Tags { set, remove } => tags(node, &set, &remove).map(Reply::Tags),
        Request::Health => return Reply::Health(health(node).await),
        Request::Log { level } => match host.operator.log_level(level) {
            Some(level) => Ok(Reply::Done(level.as_str().into())),
            None => Err("this service has a log of its own; set its level there".into()),
        },
        Request::Monitor => Err("`monitor` needs a dedicated control socket connection".into()),
        Request::Broadcast { text } => overlay::broadcast(node, &text).await.map(Reply::Done),
        Request::Partition { ttl, for_ms } => {
            let duration = for_ms.map(Duration::from_millis);
            partitions::inject(node, &host.heal_deadlines, ttl, duration).await.map(Reply::Done)
        }
        Request::Resolve { id } => {
            partitions::resolve(node, &host.heal_deadlines, &id).await.map(Reply::Done)
        }
        Request::Shutdown => Ok(Reply::Done("stopping".into())),
        Request::Retire => {
            host.is_retiring.store(true, Ordering::Relaxed);
            Ok(Reply::Done("retiring".into()))
        }
    };

    result.unwrap_or_else(Reply::Error)
}

async fn health(node: &Node) -> HealthRow {
    let (health, ready) = tokio::join!(node.health(), node.ready());
    let problem = health.as_ref().err().or_else(|| ready.as_ref().err()).map(ToString::to_string);
    let certificate = node.certificate();
    let warnings = certificate.as_ref().map(|status| status.warnings.clone()).unwrap_or_default();
    // Append the certificate warnings, because an expired certificate may be why the node is alone.
    let problem = problem.map(|problem| [&[problem], &warnings[..]].concat().join("; "));
    HealthRow {
        healthy: health.is_ok(),
        ready: ready.is_ok(),
        problem,
        certificate_expires: certificate.map(|status| time(status.expires)),
        certificate_warnings: warnings,
    }
}

async fn members(Host { node, last_tags, .. }: &Host) -> Vec<MemberRow> {
    let answers = node.ask_for_tags(TAGS_TIMEOUT).await;
    let view = node.view();
    let tags = last_tags.of(&view.members, &answers);
    let partitions_to = |node| {
        let partitions = view.partitions.iter().filter(|(_, blocked)| *blocked == node);
        partitions.map(|(id, _)| id.to_string()).collect()
    };

    let row = |(member, tags): (&crate::membership::Member, Vec<Tag>)| MemberRow {
        name: member.spec.name().to_string(),
        addresses: member.spec.addresses().iter().map(Address::to_string).collect(),
        incarnation: member.incarnation.0,
        state: if member.spec.id() == node.id() {
            State::Me
        } else if view.is_connected(member.spec.id()) {
            State::Connected
        } else {
            State::Disconnected
        },
        partitions: partitions_to(member.spec.id()),
        tags: tag_strings(&tags),
        tags_unconfirmed: !answers.contains_key(&member.spec.id()),
        partial_view: member.spec.id() == node.id() && has_partial_view(node),
    };
    view.members.iter().zip(tags).map(row).collect()
}

/// Whether the overlay leaves most nodes out of this node's members.
fn has_partial_view(node: &Node) -> bool {
    match &node.config().manager {
        ManagerConfig::ClientServer(star) => !node.spec().tags().contains(&star.server_tag),
        manager => manager.has_partial_view(),
    }
}

async fn roster(node: &Node) -> Result<Vec<RosterRow>, String> {
    let entries = node.roster().await.map_err(|error| match error {
        GroupError::RosterOff => format!("{error}, or start `partisan node` with `--roster`"),
        _ => error.to_string(),
    })?;
    let row = |entry: &RosterEntry| RosterRow {
        name: entry.name().to_string(),
        addresses: entry.addresses().iter().map(Address::to_string).collect(),
        tags: tag_strings(entry.tags()),
    };
    Ok(entries.iter().map(row).collect())
}

fn tag_strings(tags: &[Tag]) -> Vec<String> {
    tags.iter().map(ToString::to_string).collect()
}

/// Changes the tags of the node. A tag `key=value` replaces the one with the same key.
fn tags(node: &Node, set: &[String], remove: &[String]) -> Result<Vec<String>, String> {
    let key = |tag: &str| tag.split_once('=').map(|(key, _)| key.to_owned());
    let mut tags = node.tags();
    for new in set {
        let new = Tag::new(new).map_err(|error| format!("`{new}` is not a valid tag: {error}"))?;
        let new_key = key(new.as_str());
        tags.retain(|tag| new_key.is_none() || key(tag.as_str()) != new_key);
        tags.push(new);
    }
    for old in remove {
        // `old` may be a whole tag, or only its key.
        let before = tags.len();
        tags.retain(|tag| tag.as_str() != old && key(tag.as_str()).as_ref() != Some(old));
        if tags.len() == before {
            return Err(format!("the node has no tag `{old}`; nothing has changed"));
        }
    }
    // A request without changes only lists the tags.
    if !set.is_empty() || !remove.is_empty() {
        node.set_tags(tags).map_err(|error| error.to_string())?;
    }
    Ok(tag_strings(&node.tags()))
}

fn connections(node: &Node) -> Vec<ConnectionRow> {
    let view = node.view();
    let names: BTreeMap<_, _> = view
        .members
        .iter()
        .map(|member| (member.spec.id(), member.spec.name().to_string()))
        .collect();
    let channels = &node.config().channels;

    let rows = view.connections.iter().map(|info| {
        let peer =
            names.get(&info.peer).cloned().or_else(|| Some(node.name_of(info.peer)?.to_string()));
        let channel = channels.name(info.channel).map(ToString::to_string);
        ConnectionRow {
            peer: peer.unwrap_or_else(|| info.peer.to_string()),
            channel: channel.unwrap_or_default(),
            lane: info.lane,
            dialled: info.connection.is_dialled(),
            encrypted: Some(node.is_encrypted(info.peer)),
            on_demand: !view.is_connected(info.peer),
        }
    });
    rows.collect()
}

async fn peers(node: &Node) -> Vec<PeerRow> {
    let mut rows = Vec::new();
    for member in node.members().iter() {
        let id = member.spec.id();
        if id == node.id() {
            continue;
        }

        let peer_info = node.peer(id).await.ok().flatten();
        let round_trip = peer_info.as_ref().and_then(|info| info.round_trip);
        let failure = peer_info.as_ref().and_then(|info| info.last_failure);
        rows.push(PeerRow {
            name: member.spec.name().to_string(),
            connected: node.is_connected(id),
            round_trip_us: round_trip.map(|span| span.as_micros() as u64),
            failures: peer_info.as_ref().map_or(0, |info| info.failures),
            last_failure: failure.map(|error| error.to_string()),
            encrypted: node.is_connected(id).then(|| node.is_encrypted(id)),
        });
    }
    rows
}

fn counters(node: &Node) -> BTreeMap<String, u64> {
    let named = node.counters().named().into_iter();
    named.map(|(name, count)| (name.to_owned(), count)).collect()
}

async fn joins(node: &Node) -> Result<Vec<JoinRow>, String> {
    let joins = node.joins().await.map_err(|error| error.to_string())?;
    let row = |join: crate::membership::JoinInfo| {
        let addresses = join.contact.addresses.iter().map(Address::to_string);
        let addresses: Vec<String> = addresses.collect();
        JoinRow {
            contact: join
                .contact
                .name
                .map_or_else(|| addresses.join(", "), |name| name.to_string()),
            attempts: join.attempts,
            last_failure: join.last_failure.map(|failure| failure.to_string()),
        }
    };
    Ok(joins.into_iter().map(row).collect())
}

async fn join(node: &Node, address: &str, wait_ms: u64) -> Result<String, String> {
    let wanted: Address =
        address.parse().map_err(|error| format!("`{address}` is not a valid address: {error}"))?;
    let contact = Contact::at(wanted);

    if wait_ms == 0 {
        let joining = node.join(contact).await;
        joining.map_err(|error| error.to_string())?;
        return Ok(format!("joining {address} in the background; `joins` shows the progress"));
    }

    let joined = node.sync_join(contact, Duration::from_millis(wait_ms)).await;
    let contact_id = joined.map_err(|error| match error {
        NodeError::Command(CommandError::JoinTimeout { .. }) => format!(
            "{error}. The node keeps trying, and will join any node that answers there; \
             `remove {address}` ends that"
        ),
        _ => error.to_string(),
    })?;

    let members = node.members();
    let name = members.iter().find(|member| member.spec.id() == contact_id);
    let name = name.map_or_else(|| contact_id.to_string(), |m| m.spec.name().to_string());
    Ok(format!("joined through {name}; {} members", members.len()))
}

async fn leave(node: &Node) -> Result<String, String> {
    node.leave().await.map_err(|error| error.to_string())?;
    let incarnation = node.instance().incarnation;
    Ok(format!("left; the node continues alone as incarnation {incarnation}"))
}

async fn remove(node: &Node, name: &str) -> Result<String, String> {
    let name = match (member(node, name), name.parse()) {
        (Err(_), Ok(address)) => return cancel_join(node, address).await,
        (Err(error), _) if !node.config().roster => return Err(error),
        // A short name that only one member has keeps meaning that member.
        (Ok(member), _) => member,
        (Err(_), _) => removable_non_member(node, name).await?,
    };
    node.remove(&name).await.map_err(|error| replace_id_with_name(&error.to_string(), &name))?;
    Ok(format!("removed {name}"))
}

/// Finds a node in the roster. Only HyParView can remove a node that it does not track.
async fn removable_non_member(node: &Node, text: &str) -> Result<NodeName, String> {
    let roster = node.roster().await.map_err(|error| error.to_string())?;
    let members = node.members();
    let mut names = Vec::from_iter(members.iter().map(|member| member.spec.name()));
    names.extend(roster.iter().map(RosterEntry::name));
    names.sort_unstable();
    names.dedup();
    let name = find_name(names.into_iter(), text)?;
    match node.config().manager {
        ManagerConfig::HyParView(_) => Ok(name),
        _ => Err(format!(
            "this node's manager does not track {name}; remove it on a node whose `members` lists it"
        )),
    }
}

async fn cancel_join(node: &Node, address: Address) -> Result<String, String> {
    match node.cancel_join(address.clone()).await.map_err(|error| error.to_string())? {
        true => Ok(format!("stopped trying to join {address}; no member was removed")),
        false => Err(format!("{address} is not being joined; see `joins`, or name a member")),
    }
}

async fn send(
    node: &Node,
    name: &str,
    channel: Option<&str>,
    text: &str,
) -> Result<String, String> {
    let name = member_or_full_name(node, name)?;
    let channels = &node.config().channels;
    let channel = match channel {
        None => ChannelId::DEFAULT,
        Some(wanted) => channels.id(wanted).ok_or_else(|| {
            let all: Vec<&str> = channels.iter().map(|(_, name, _)| name.as_str()).collect();
            format!("channel `{wanted}` is not configured; the channels are {}", all.join(", "))
        })?,
    };
    let with_name = |error: String| replace_id_with_name(&error, &name);

    // A monotonic channel may replace the message with a later one, so this only queues it.
    if channels.iter().any(|(id, _, options)| id == channel && options.monotonic) {
        let options = SendOptions::default().channel(channel);
        let sent = tokio::time::timeout(SEND_TIMEOUT, node.send(&name, text, &options)).await;
        let timed_out = || format!("the send to {name} timed out; see `connections` and try again");
        sent.map_err(|_| timed_out())?.map_err(|error| with_name(error.to_string()))?;
        return Ok(format!("queued for {name}; a later message on this channel may replace it"));
    }

    // Fail fast rather than wait for the timeout if the message has no route.
    let id = name.id();
    if node.partitions().iter().any(|(_, blocked)| *blocked == id) {
        return Err(with_name(CommandError::Partitioned(id).to_string()));
    }
    if !node.is_connected(id) && node.neighbors().is_empty() {
        return Err(with_name(CommandError::NoRelay(id).to_string()));
    }

    let payload = write_checked(text).map_err(|error| error.to_string())?;
    let expires = Some(SEND_TIMEOUT);
    let send = SendReliable { channel, relay: true, expires, ..SendReliable::new(id, payload) };
    node.send_reliable(send).await.map_err(|error| with_name(error.to_string()))?;
    Ok(format!("delivered to {name}"))
}

async fn tree(node: &Node, root: &str) -> Result<TreeRow, String> {
    overlay::tree(node, &member_or_full_name(node, root)?).await
}

async fn all_processes(node: &Node, of: Option<String>) -> Result<Vec<ProcessRow>, String> {
    let name = of.map_or_else(|| Ok(node.name()), |of| reachable(node, &of))?;
    let rows = processes::processes(node, &name).await;
    rows.map_err(|error| replace_id_with_name(&error, &name))
}

async fn overview(node: &Node, of: Option<String>) -> Result<Reply, String> {
    let name = of.map_or_else(|| Ok(node.name()), |of| reachable(node, &of))?;
    let row = application::overview(node, name.id()).await;
    row.map(|row| Reply::Overview(Box::new(row)))
        .map_err(|error| replace_id_with_name(&error, &name))
}

async fn drain(node: &Node, name: &str, undo: bool) -> Result<String, String> {
    let name = reachable(node, name)?;
    application::drain(node, name.id(), undo)
        .await
        .map_err(|error| replace_id_with_name(&error, &name))
}

async fn whereis(node: &Node, of: &str, wanted: &str) -> Result<String, String> {
    let name = reachable(node, of)?;
    let found = processes::whereis(node, &name, wanted).await;
    found.map_err(|error| replace_id_with_name(&error, &name))
}

/// Replaces the node's ID in a library error with the name that the user gave.
fn replace_id_with_name(error: &str, name: &NodeName) -> String {
    error.replace(&name.id().to_string(), name.as_str())
}

/// Resolves a member's name. With sessions on demand, also accepts any other node's full name.
fn reachable(node: &Node, text: &str) -> Result<NodeName, String> {
    let reaches_all = node.config().on_demand.enabled && !overlay::knows_all_members(node);
    member(node, text)
        .or_else(|error| NodeName::new(text).ok().filter(|_| reaches_all).ok_or(error))
}

/// Resolves a member's name. Outside a full mesh, also accepts an unknown node's full name.
fn member_or_full_name(node: &Node, text: &str) -> Result<NodeName, String> {
    let known = member(node, text);
    if known.is_ok() || overlay::knows_all_members(node) || !text.contains('@') {
        return known;
    }
    NodeName::new(text).map_err(|error| format!("`{text}` is not a valid node name: {error}"))
}

/// Finds a member by its full name, or by the part before the `@` if that is unique.
fn member(node: &Node, text: &str) -> Result<NodeName, String> {
    let members = node.members();
    find_name(members.iter().map(|member| member.spec.name()), text)
}

fn find_name<'a>(
    names: impl Iterator<Item = &'a NodeName> + Clone,
    text: &str,
) -> Result<NodeName, String> {
    if let Some(name) = names.clone().find(|name| name.as_str() == text) {
        return Ok(name.clone());
    }
    let has_short_name = |name: &&NodeName| name.as_str().split('@').next() == Some(text);
    let found: Vec<&NodeName> = names.filter(has_short_name).collect();
    match found.as_slice() {
        [name] => Ok((*name).clone()),
        [] => Err(format!("no member is called `{text}`; see `members`")),
        _ => Err(format!("`{text}` matches several members; use the full name")),
    }
}
