//! Requests about processes and calls.

use std::time::Duration;

use partisan_proto::driver::call::{CallCounters, ServerKind};

use super::requests::{CallRow, ProcessRow};
use crate::process::Reference;
use crate::{Node, NodeName, ProcessName};

/// How long to wait for another node's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists a node's processes. A process that exits during the request is omitted.
pub(super) async fn processes(node: &Node, of: &NodeName) -> Result<Vec<ProcessRow>, String> {
    let to_text = |error: crate::calls::RequestError| error.to_string();
    let mut rows = Vec::new();
    for process in node.processes_on(of.id(), REPLY_TIMEOUT).await.map_err(to_text)? {
        let Some(info) = node.process_info(process).await.map_err(to_text)? else { continue };
        rows.push(ProcessRow {
            reference: Reference::from(process).to_text(of),
            names: info.names.iter().map(ToString::to_string).collect(),
            waiting: info.waiting,
            links: info.links.len(),
            monitors: info.monitors.len(),
            watched_by: info.watched_by,
            timers: info.timers,
        });
    }
    Ok(rows)
}

pub(super) async fn whereis(node: &Node, of: &NodeName, name: &str) -> Result<String, String> {
    let wanted = ProcessName::new(name).map_err(|error| format!("`{name}`: {error}"))?;
    let found = node.whereis_on(of.id(), &wanted, REPLY_TIMEOUT).await;
    let found = found.map_err(|error| error.to_string())?;
    let process = found.ok_or_else(|| format!("nobody is registered as `{name}` on {of}"))?;
    Ok(Reference::from(process).to_text(of))
}

pub(super) async fn calls(node: &Node) -> Result<CallRow, String> {
    let (outgoing, incoming) = node.calls_under_way().await.map_err(|error| error.to_string())?;
    let counters = node.counters().protocol.calls;
    let by_kind = |count: fn(&CallCounters, ServerKind) -> u64| {
        ServerKind::ALL.iter().map(|kind| (kind.name().into(), count(&counters, *kind))).collect()
    };
    Ok(CallRow {
        waiting: outgoing,
        answering: incoming,
        asked: counters.asked,
        served: counters.served,
        overloaded: counters.overloaded,
        timeouts: counters.timeouts,
        late: counters.late,
        unsent: counters.unsent,
        expired: by_kind(CallCounters::expired),
        refused: by_kind(CallCounters::refused),
    })
}
