//! The status of a node's certificate, and the warnings about it for operators.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;

use super::session::Tls;

pub(crate) const UNCOVERED: &str = "this node's certificate is not from a CA in `tls.authority`, so other nodes refuse it; issue a new one";

const DAY: u64 = 24 * 60 * 60;
/// How long before the expiry the first warning may come at the earliest, in seconds.
const MAX_NOTICE: u64 = 30 * DAY;
/// The minimum interval between two expiry warnings, in seconds.
const MIN_NOTICE: u64 = 10;

/// The state of the certificate that a node uses, as
/// [`Node::certificate`](crate::Node::certificate) reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// When the certificate expires, or an intermediate certificate if that is earlier.
    pub expires: SystemTime,
    /// Whether the files have changed but cannot be used, so that the previous ones stay in use.
    pub renewal_failed: bool,
    /// Whether `tls.authority` has the CA of the certificate.
    pub is_covered: bool,
    /// The current problems, each with advice on how to fix it. Empty if there are none.
    pub warnings: Vec<String>,
}

/// A certificate problem. The node warns once for each distinct value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// Counts how often the remaining time has halved. Each halving triggers a new warning.
    ExpiresSoon(u32),
    Expired,
    Revoked,
    Uncovered,
    NotRenewed(String),
    StaleList,
    Unused(String),
}

impl Tls {
    /// The state of the node's certificate. `None` if it uses none.
    pub(crate) fn status(&self) -> Option<CertificateStatus> {
        let end = *self.identity().validity.as_ref()?.end();
        let problems = self.problems();
        Some(CertificateStatus {
            expires: UNIX_EPOCH.checked_add(Duration::from_secs(end))?,
            renewal_failed: problems.iter().any(|(it, _)| matches!(it, Problem::NotRenewed(_))),
            is_covered: !self.identity().is_uncovered,
            warnings: problems.into_iter().map(|(_, text)| text).collect(),
        })
    }

    /// The current problems, each with its warning text.
    pub(super) fn problems(&self) -> Vec<(Problem, String)> {
        let identity = self.identity();
        let now = UnixTime::now().as_secs();
        let mut all = Vec::from_iter(identity.validity.as_ref().and_then(|it| expiry(it, now)));

        if identity.is_revoked {
            let text =
                "this node's certificate is revoked, so other nodes refuse it; issue a new one";
            all.push((Problem::Revoked, text.into()));
        }

        if identity.is_uncovered {
            all.push((Problem::Uncovered, UNCOVERED.into()));
        }

        if let Some(error) = self.failure.lock().clone() {
            let text = format!("the old certificates stay in use: {error}");
            all.push((Problem::NotRenewed(error), text));
        }

        let mut lists = identity.trust.iter().flat_map(|trust| &trust.lists);
        if lists.any(|list| list.next_update.is_some_and(|next| next < now)) {
            let text = "a list in `tls.revocation_list` is past its next update, and stays in use; \
                        get the current one from the authority";
            all.push((Problem::StaleList, text.into()));
        }

        all.extend(
            identity.unused.iter().map(|text| (Problem::Unused(text.clone()), text.clone())),
        );
        all
    }
}

/// Warns during the last quarter of a certificate's lifetime. By then a renewal is overdue, because
/// most tools renew before the last third.
fn expiry(validity: &RangeInclusive<u64>, now: u64) -> Option<(Problem, String)> {
    let Some(left) = validity.end().checked_sub(now) else {
        let text = "this node's certificate has expired, so other nodes refuse it; renew it";
        return Some((Problem::Expired, text.into()));
    };
    let notice = (validity.end().saturating_sub(*validity.start()) / 4).min(MAX_NOTICE);
    if left > notice {
        return None;
    }
    let halvings = (notice / left.max(MIN_NOTICE)).checked_ilog2().unwrap_or(0);
    let units = [(DAY, "days"), (60 * 60, "hours"), (60, "minutes")];
    // Use the largest unit that gives a number of at least 2.
    let (unit, name) = units.into_iter().find(|(unit, _)| left >= 2 * unit).unwrap_or((1, "s"));
    let text = format!(
        "this node's certificate expires in {} {name}, and other nodes refuse it then; renew it",
        left / unit
    );
    Some((Problem::ExpiresSoon(halvings), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The distinct warnings over a certificate's lifetime, checked every `step` seconds.
    fn warnings(life: u64, step: usize) -> Vec<String> {
        let times = (0..=life + step as u64).step_by(step);
        let mut all: Vec<_> = times.filter_map(|now| expiry(&(0..=life), now)).collect();
        all.dedup_by(|later, earlier| later.0 == earlier.0);
        all.into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn the_expiry_warning_comes_early_and_repeats_when_the_remaining_time_halves() {
        // A certificate that is valid for 120 s, checked every second.
        let [first, second, last] = &warnings(120, 1)[..] else { panic!() };
        assert!(first.contains("in 30 s") && second.contains("in 15 s"), "{first}, {second}");
        assert!(last.contains("has expired"));

        let of_year = warnings(365 * DAY, 3600);
        assert!(of_year[0].contains("in 30 days") && of_year[1].contains("in 15 days"));
        assert!(of_year.len() < 15, "{of_year:?}");
    }
}
