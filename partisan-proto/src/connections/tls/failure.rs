//! Converts between rustls errors and [`TlsError`].

use alloc::sync::Arc;

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerIncompatible};

use crate::types::TlsError;

/// Returns the rustls error that rejects a certificate. It determines which alert the peer gets.
pub(super) fn refusal(error: TlsError) -> Error {
    Error::InvalidCertificate(match error {
        TlsError::Expired => CertificateError::Expired,
        TlsError::NotYetValid => CertificateError::NotValidYet,
        TlsError::Revoked => CertificateError::Revoked,
        TlsError::UnknownAuthority => CertificateError::UnknownIssuer,
        TlsError::WrongName => CertificateError::NotValidForName,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

/// Converts a rustls error into a [`TlsError`].
#[must_use]
pub fn cause(error: &Error) -> TlsError {
    match error {
        Error::InvalidCertificate(error) => of_certificate(error),
        Error::NoCertificatesPresented => TlsError::NoCertificate,
        Error::NoApplicationProtocol => TlsError::HelloChanged,
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            TlsError::UnsupportedAlgorithm
        }
        Error::AlertReceived(alert) => of_alert(*alert),
        _ => TlsError::Corrupt,
    }
}

fn of_certificate(error: &CertificateError) -> TlsError {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => TlsError::Expired,
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            TlsError::NotYetValid
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            TlsError::UnknownAuthority
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            TlsError::WrongName
        }
        CertificateError::Revoked => TlsError::Revoked,
        CertificateError::Other(OtherError(other)) => {
            other.downcast_ref().copied().unwrap_or(TlsError::BadCertificate)
        }
        _ => TlsError::BadCertificate,
    }
}

const fn of_alert(alert: AlertDescription) -> TlsError {
    match alert {
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateExpired
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRequired
        | AlertDescription::UnknownCA => TlsError::OwnCertificate,
        AlertDescription::BadRecordMac
        | AlertDescription::DecryptError
        | AlertDescription::DecodeError => TlsError::Corrupt,
        AlertDescription::NoApplicationProtocol => TlsError::HelloChanged,
        _ => TlsError::RefusedByPeer,
    }
}
