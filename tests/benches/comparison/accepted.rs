//! The costs that we accept, from `accepted.txt`.

use crate::common::Outcome;

/// One figure of one scene that may be worse than in a release.
#[derive(Debug, PartialEq)]
pub(crate) struct Cost {
    pub(crate) scene: u64,
    pub(crate) figure: &'static str,
}

/// Returns the costs that are accepted against this release.
pub(crate) fn against(release: &str) -> Outcome<Vec<Cost>> {
    let mut costs = Vec::new();
    let entries = include_str!("accepted.txt").split("\n\n").map(str::trim);
    for entry in entries.filter(|it| !it.is_empty() && !it.starts_with('#')) {
        let field = |name: &str| {
            let value = entry.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            value.ok_or_else(|| format!("accepted.txt: add a line `{name}: ...` to\n{entry}"))
        };
        field("reason")?;
        field("gain")?;
        for cost in field("scenes")?.split(", ") {
            let parsed =
                cost.split_once(' ').and_then(|(it, figure)| Some((it.parse().ok()?, figure)));
            let advice = || format!("accepted.txt: write `{cost}` as a scene and a figure");
            let (scene, figure) = parsed.ok_or_else(advice)?;
            if field("release")? == release {
                costs.push(Cost { scene, figure });
            }
        }
    }
    Ok(costs)
}
