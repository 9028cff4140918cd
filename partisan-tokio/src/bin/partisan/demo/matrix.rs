//! Draws the connections between the nodes as a matrix.

use std::fmt::Write;

use super::cluster::{DemoCluster, Participant};
use super::report::{BAD, DIM, DemoReport, GOOD, NAME};

/// Draws one row for each node, with the number of its connections to each other node.
pub(crate) fn draw(report: &DemoReport, cluster: &DemoCluster) {
    let mut head = String::from("      ");
    for participant in cluster.participants() {
        // Writing to a string cannot fail.
        let _ = write!(head, "{NAME}{:>5}{NAME:#}", participant.short_name);
    }
    report.print_plain(&head);
    for row in cluster.participants() {
        let mut line = format!("{NAME}{:>5}{NAME:#} ", row.short_name);
        for column in cluster.participants() {
            line += &cell(row, column);
        }
        report.print_plain(&line);
    }
    report.print_plain(&format!(
        "{DIM}connections of the node at the left to the one above; - disconnected member{DIM:#}"
    ));
}

/// The number of connections from `row` to `column`, or a dash for an unconnected member.
fn cell(row: &Participant, column: &Participant) -> String {
    if row.node.id() == column.node.id() {
        return format!("{DIM}    ·{DIM:#}");
    }
    if !row.is_running {
        return "     ".into();
    }

    let connections = row.node.connections();
    let id = column.node.id();
    let open = connections.iter().filter(|info| info.peer == id).count();
    match open {
        0 if column.member => format!("{BAD}    -{BAD:#}"),
        0 => "     ".into(),
        open => format!("{GOOD}{open:>5}{GOOD:#}"),
    }
}
