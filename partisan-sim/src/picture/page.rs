//! The HTML page of a report, and its parts.

use partisan_proto::Duration;
use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::internals::config::duration_text;
use serde_json::Value;

use super::STYLE;
use crate::run::Scenario;

const TEMPLATE: &str = include_str!("report.html");
const PAGE_STYLE: &str = include_str!("report.css");

/// Creates a page from these parts. All except the title are HTML already.
#[must_use]
pub(crate) fn page(
    title: &str,
    subtitle: &str,
    numbers: &str,
    cards: &str,
    footer: &str,
    scripts: &str,
) -> String {
    let style = format!("{STYLE}{PAGE_STYLE}");
    let mut out = String::new();
    let mut rest = TEMPLATE;

    // The template is filled in a single pass, so inserted text is not expanded again.
    while let Some((before, after)) = rest.split_once("{{") {
        let (slot, after) = after.split_once("}}").unwrap_or((after, ""));
        out += before;
        match slot {
            "title" => out += &escape(title),
            "style" => out += &style,
            "subtitle" => out += subtitle,
            "numbers" => out += numbers,
            "cards" => out += cards,
            "footer" => out += footer,
            _ => out += scripts,
        }
        rest = after;
    }
    out + rest
}

/// A card with a heading, a short description and a body in HTML.
pub(crate) fn card(class: &str, title: &str, note: &str, body: &str) -> String {
    let title = escape(title);
    let note = escape(note);
    format!(
        "<div class=\"card {class}\"><h2>{title}</h2><p class=\"quiet\">{note}</p>{body}</div>\n"
    )
}

/// Several cards on top of each other in the place of one.
pub(super) fn stack(cards: &[String]) -> String {
    format!("<div class=\"stack\">{}</div>", cards.concat())
}

/// Escapes text for HTML.
pub(crate) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out += "&amp;",
            '<' => out += "&lt;",
            '>' => out += "&gt;",
            '"' => out += "&quot;",
            character => out.push(character),
        }
    }
    out
}

pub(super) fn span(span: Duration) -> String {
    duration_text::show(span)
}

/// The name of the manager that every node uses.
pub(super) fn manager_name(scenario: &Scenario) -> String {
    if let Some(overlay) = scenario.overlay {
        return overlay.name.into();
    }
    let name = match &scenario.manager {
        ManagerConfig::Pluggable(pluggable) => match pluggable.strategy {
            StrategyConfig::ScampV1(_) => "SCAMP, version 1",
            StrategyConfig::ScampV2(_) => "SCAMP, version 2",
            _ => "Full mesh",
        },
        ManagerConfig::HyParView(_) => "HyParView",
        ManagerConfig::ClientServer(_) => "Client and server",
        ManagerConfig::Static(_) => "Static",
        _ => "Custom",
    };
    name.into()
}

/// A card with the parameters of the scenario and every key of the configuration.
pub(super) fn parameter_card(scenario: &Scenario) -> String {
    let mut rows = vec![
        ("nodes".to_owned(), scenario.nodes.to_string()),
        ("latency".to_owned(), scenario.latency.to_string()),
        (
            "scenario".to_owned(),
            scenario.story.map_or_else(|| "none".into(), |story| story.to_string()),
        ),
        ("bootstrap".to_owned(), named(scenario.bootstrap.as_slice())),
        ("load".to_owned(), named(&[scenario.load])),
        ("faults".to_owned(), named(&scenario.faults)),
    ];
    let config = serde_json::to_value(&*scenario.config()).unwrap_or_default();
    flatten("", &config, &mut rows);
    let rows: String = rows
        .iter()
        .map(|(name, value)| {
            format!("<div><span>{}</span><b>{}</b></div>", escape(name), escape(value))
        })
        .collect();
    let body = format!("<div class=\"parameters\">{rows}</div>");
    card("wide", "Parameters", "of the run and of every node", &body)
}

/// The names of options as on the command line.
fn named<V: clap::ValueEnum>(choices: &[V]) -> String {
    let names = choices.iter().filter_map(clap::ValueEnum::to_possible_value);
    let names: Vec<_> = names.map(|value| value.get_name().to_owned()).collect();
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

/// Appends a row with the dotted path and the text of each value that is not an object.
fn flatten(path: &str, value: &Value, rows: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let dot = if path.is_empty() { "" } else { "." };
                flatten(&format!("{path}{dot}{name}"), value, rows);
            }
        }
        Value::String(text) => rows.push((path.to_owned(), text.clone())),
        value => rows.push((path.to_owned(), value.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inserted_text_is_not_expanded_again() {
        let page = page("a <title>", "{{cards}}", "n", "<b>card</b>", "f", "");
        assert!(page.contains("<title>a &lt;title&gt;</title>") && page.contains("{{cards}}"));
        assert_eq!(page.matches("<b>card</b>").count(), 1);
        assert!(card("wide", "a & b", "", "<i>").contains("<h2>a &amp; b</h2>"));
    }

    #[test]
    fn managers_have_names_and_every_parameter_is_shown() {
        let scenario = Scenario::default();
        assert_eq!(manager_name(&scenario), "Full mesh");
        let card = parameter_card(&scenario);
        for part in ["<b>contact</b>", "connections.keep_alive", "<b>traffic</b>", "0.1 to 0.5 ms"]
        {
            assert!(card.contains(part), "{part}");
        }
    }
}
