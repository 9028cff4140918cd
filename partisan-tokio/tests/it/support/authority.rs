//! A certificate authority (CA) that issues and revokes node certificates.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use partisan_tokio::settings::TlsConfig;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, PKCS_ECDSA_P384_SHA384, RevokedCertParams, SanType,
    SignatureAlgorithm, date_time_ymd,
};

pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A CA and the directory with its files. All root CAs have the same name.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// Its own certificate, if it is an intermediate.
    chain: String,
    algorithm: &'static SignatureAlgorithm,
    directory: tempfile::TempDir,
}

impl Authority {
    pub fn new() -> Self {
        Self::with_algorithm(&PKCS_ECDSA_P384_SHA384)
    }

    /// A root CA with this algorithm for its own key and for those that it issues.
    pub fn with_algorithm(algorithm: &'static SignatureAlgorithm) -> Self {
        let issuer = CertifiedIssuer::self_signed(of_authority(), new_key(algorithm));
        let issuer = issuer.unwrap();
        let root = Self {
            issuer,
            chain: String::new(),
            algorithm,
            directory: tempfile::tempdir().unwrap(),
        };
        root.write("authority", root.issuer.pem());
        root
    }

    /// Creates an intermediate CA. To revoke it, pass `intermediate` to [`Authority::revoke`].
    pub fn intermediate(&self) -> Self {
        let mut params = of_authority();
        params.distinguished_name.push(DnType::CommonName, "intermediate");
        params.serial_number = Some(b"intermediate".to_vec().into());
        let issuer = CertifiedIssuer::signed_by(params, new_key(self.algorithm), &self.issuer);
        let issuer = issuer.unwrap();
        let below = Self {
            chain: issuer.pem(),
            issuer,
            algorithm: self.algorithm,
            directory: tempfile::tempdir().unwrap(),
        };
        below.write("authority", self.issuer.pem());
        below
    }

    /// The authority's own certificate, in PEM.
    pub fn certificate(&self) -> String {
        self.issuer.pem()
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).unwrap()
    }

    /// Replaces a file atomically.
    pub fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        partisan_test_features::write_private(self.path(file), content);
    }

    /// Writes `FILE.pem` and `FILE.key` for a node, valid for a day.
    pub fn issue(&self, file: &str, name: SanType) -> TlsConfig {
        self.issue_until(file, name, SystemTime::now() + DAY)
    }

    /// As [`Authority::issue`], valid for the two days before `end`. The serial number is `file`.
    pub fn issue_until(&self, file: &str, name: SanType, end: SystemTime) -> TlsConfig {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![name];
        params.serial_number = Some(file.as_bytes().to_vec().into());
        params.not_after = date_time_ymd(1970, 1, 1) + end.duration_since(UNIX_EPOCH).unwrap();
        params.not_before = params.not_after - 2 * DAY;

        let key = new_key(self.algorithm);
        let (pem, key_file) = (format!("{file}.pem"), format!("{file}.key"));
        self.write(&pem, params.signed_by(&key, &self.issuer).unwrap().pem() + &self.chain);
        self.write(&key_file, key.serialize_pem());

        let pem = self.path(&pem);
        let key = self.path(&key_file);
        let mut tls = TlsConfig::default().with_files(pem, key, self.path("authority"));
        tls.reload_interval = Duration::from_millis(20);
        tls
    }

    /// Writes a revocation list for the certificates of `files` to the file `revoked`. Its next
    /// update is due in the year `next`.
    pub fn revoke(&self, files: &[&str], next: i32) -> PathBuf {
        let entry = |file: &&str| RevokedCertParams {
            serial_number: file.as_bytes().to_vec().into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(next, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: files.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        self.write("revoked", list.signed_by(&self.issuer).unwrap().pem().unwrap());
        self.path("revoked")
    }
}

fn new_key(algorithm: &'static SignatureAlgorithm) -> KeyPair {
    KeyPair::generate_for(algorithm).unwrap()
}

fn of_authority() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// A subject alternative name that matches all nodes at 127.0.0.1.
pub fn host() -> SanType {
    SanType::IpAddress([127, 0, 0, 1].into())
}

/// A subject alternative name that matches exactly one node.
pub fn whole(name: &str) -> SanType {
    SanType::URI(format!("partisan:{name}").try_into().unwrap())
}
