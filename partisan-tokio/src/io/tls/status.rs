//! What an operator should know about the certificate of a node, and about its encryption.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;

use super::session::Tls;

const DAY: u64 = 24 * 60 * 60;
/// The first warning comes no earlier than this many seconds before the expiry.
const NOTICE_MAX: u64 = 30 * DAY;
/// The shortest time between two warnings of the expiry, in seconds.
const NOTICE_MIN: u64 = 10;

/// The state of the certificate that a node uses, as [`Node::certificate`](crate::Node::certificate)
/// reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// When the certificate expires, or an intermediate certificate if that is earlier.
    pub expires: SystemTime,
    /// Whether the files have changed and cannot be used, so that earlier ones stay in use.
    pub renewal_failed: bool,
    /// What needs attention now, and what to do. Empty if all is well.
    pub warnings: Vec<String>,
}

/// Something that needs attention. The node warns once of each value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Concern {
    /// Holds how often the remaining time has halved since the first warning.
    ExpiresSoon(u32),
    Expired,
    Revoked,
    NotRenewed(String),
    StaleList,
    Unused(String),
}

impl Tls {
    /// The state of the node's certificate. `None` if it uses none.
    pub(crate) fn status(&self) -> Option<CertificateStatus> {
        let end = *self.identity().validity.as_ref()?.end();
        let concerns = self.concerns();
        Some(CertificateStatus {
            expires: UNIX_EPOCH.checked_add(Duration::from_secs(end))?,
            renewal_failed: concerns.iter().any(|(it, _)| matches!(it, Concern::NotRenewed(_))),
            warnings: concerns.into_iter().map(|(_, text)| text).collect(),
        })
    }

    /// What needs attention now, each with its text.
    pub(super) fn concerns(&self) -> Vec<(Concern, String)> {
        let identity = self.identity();
        let now = UnixTime::now().as_secs();
        let mut all = Vec::from_iter(identity.validity.as_ref().and_then(|it| expiry(it, now)));
        if identity.is_revoked {
            let text =
                "this node's certificate is revoked, so other nodes refuse it; issue a new one";
            all.push((Concern::Revoked, text.into()));
        }
        if let Some(error) = self.failure.lock().clone() {
            let text = format!("the old certificates stay in use: {error}");
            all.push((Concern::NotRenewed(error), text));
        }
        let mut lists = identity.trust.iter().flat_map(|trust| &trust.lists);
        if lists.any(|list| list.next_update.is_some_and(|next| next < now)) {
            let text = "a list in `tls.revocation_list` is past its next update, and stays in use; \
                        get the present one from the authority";
            all.push((Concern::StaleList, text.into()));
        }
        all.extend(
            identity.unused.iter().map(|text| (Concern::Unused(text.clone()), text.clone())),
        );
        all
    }
}

/// Warns in the last quarter of a certificate's life. Most tools renew before its last third.
fn expiry(validity: &RangeInclusive<u64>, now: u64) -> Option<(Concern, String)> {
    let Some(left) = validity.end().checked_sub(now) else {
        let text = "this node's certificate has expired, so other nodes refuse it; renew it";
        return Some((Concern::Expired, text.into()));
    };
    let notice = (validity.end().saturating_sub(*validity.start()) / 4).min(NOTICE_MAX);
    if left > notice {
        return None;
    }
    let halvings = (notice / left.max(NOTICE_MIN)).checked_ilog2().unwrap_or(0);
    let units = [(DAY, "days"), (60 * 60, "hours"), (60, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| left >= 2 * unit).unwrap_or((1, "s"));
    let text = format!(
        "this node's certificate expires in {} {name}, and other nodes refuse it then; renew it",
        left / unit
    );
    Some((Concern::ExpiresSoon(halvings), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warnings during the life of a certificate, each when it is new.
    fn warnings(life: u64, step: usize) -> Vec<String> {
        let times = (0..=life + step as u64).step_by(step);
        let mut all: Vec<_> = times.filter_map(|now| expiry(&(0..=life), now)).collect();
        all.dedup_by(|later, earlier| later.0 == earlier.0);
        all.into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn the_expiry_is_told_in_good_time_and_again_when_the_rest_has_halved() {
        let [first, second, last] = &warnings(120, 1)[..] else { panic!() };
        assert!(first.contains("in 30 s") && second.contains("in 15 s"), "{first}, {second}");
        assert!(last.contains("has expired"));
        let of_year = warnings(365 * DAY, 3600);
        assert!(of_year[0].contains("in 30 days") && of_year[1].contains("in 15 days"));
        assert!(of_year.len() < 15, "{of_year:?}");
    }
}
