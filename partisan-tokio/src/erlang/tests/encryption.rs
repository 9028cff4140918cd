//! Members that use TLS.

use std::fs::write;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;

use super::*;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(file: &Path) -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    write(file, authority.pem()).unwrap();
    authority
}

/// Writes a key and a certificate signed by this CA. The certificate does not name the node.
fn files(folder: &Path, authority: &Authority) -> TlsFiles {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::default().signed_by(&key, authority).unwrap();
    let files = TlsFiles::new(folder.join("node.pem"), folder.join("node.key"));
    write(&files.certificate, certificate.pem()).unwrap();
    partisan_test_features::write_private(&files.key, key.serialize_pem());
    files
}

async fn start_with(name: &str, files: TlsFiles) -> Node {
    Node::start(Settings::new(format!("{name}@127.0.0.1")).tls(files)).await.unwrap()
}

#[tokio::test]
async fn members_with_certificates_of_one_authority_form_a_cluster() {
    let folder = TempDir::new().unwrap();
    let trusted = folder.path().join("authority.pem");
    let files = files(folder.path(), &authority(&trusted)).authority(&trusted);
    let a = start_with("a", files.clone()).await;
    let b = start_with("b", files.clone()).await;
    b.sync_join(a.address(), DEADLINE).await.unwrap();

    tokio::spawn(serve(a.register("calc").await.unwrap()));
    let calc = RemoteRef::name(a.name().clone(), "calc");
    let long = Request::Text("x".repeat(3 << 20));
    let text: String = b.call(&calc, &long, DEADLINE).await.unwrap();
    assert_eq!(text.len(), 3 << 20);

    // Erlang nodes may share a port with native ones, and begin TLS there.
    let native = native("native@127.0.0.1").await;
    let settings = Settings::new("c@127.0.0.1").tls(files);
    let c = Node::start_beside(&native, settings).await.unwrap();
    b.sync_join(c.address(), DEADLINE).await.unwrap();
    wait_for_full_mesh(&[&a, &b, &c]).await;
}

#[tokio::test]
async fn untrusted_certificate_is_rejected_with_a_reason() {
    let folder = TempDir::new().unwrap();
    let foreign = TempDir::new().unwrap();
    let trusted = folder.path().join("authority.pem");
    let own = files(folder.path(), &authority(&trusted)).authority(&trusted);
    let a = start_with("a", own).await;

    // Another authority signs the stranger's certificate.
    let other = files(foreign.path(), &authority(&foreign.path().join("authority.pem")));
    let untrusted = start_with("stranger", other).await;
    let mut events = untrusted.events();

    untrusted.join(a.address()).await.unwrap();
    let event = events.next().await.unwrap();
    let NodeEvent::Notification(Notification::DialFailed { reason, .. }) = event else {
        panic!("{event:?}");
    };
    assert!(reason.to_string().contains("refuses this node's certificate"), "{reason}");
    assert_eq!(a.members().len(), 1);
}

#[tokio::test]
async fn connections_close_when_their_ca_is_no_longer_trusted() {
    let folder = TempDir::new().unwrap();
    let trusted = folder.path().join("authority.pem");
    let old = files(folder.path(), &authority(&trusted));
    let a = start_with("a", old.clone().authority(&trusted)).await;
    let b = start_with("b", old).await;
    b.sync_join(a.address(), DEADLINE).await.unwrap();
    wait_for_full_mesh(&[&a, &b]).await;

    // Overwrite the files with those of a new authority.
    files(folder.path(), &authority(&trusted));
    // Advance past the certificate reload interval.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(5)).await;
    tokio::time::resume();

    let mut events = a.events();
    let down = NodeEvent::Notification(Notification::NodeDown(b.name().clone()));
    let ended = async { while a.is_connected(b.name()) && events.next().await.unwrap() != down {} };
    tokio::time::timeout(DEADLINE, ended).await.unwrap();
}

#[tokio::test]
async fn error_names_the_unusable_tls_file() {
    let folder = TempDir::new().unwrap();
    let missing = TlsFiles::new(folder.path().join("missing.pem"), folder.path().join("node.key"));
    let error = Node::start(Settings::new("a@127.0.0.1").tls(missing)).await.unwrap_err();
    assert!(error.to_string().contains("missing.pem"), "{error}");
}

#[tokio::test]
async fn shared_key_authentication_works_with_and_without_tls() {
    let folder = TempDir::new().unwrap();
    let files = files(folder.path(), &authority(&folder.path().join("authority.pem")));
    for tls in [None, Some(files)] {
        let start = async |name: &str, key: Option<[u8; 16]>| {
            let mut settings = Settings::new(format!("{name}@127.0.0.1"));
            settings.tls.clone_from(&tls);
            settings.config.authentication = key.map(|key| Authentication::secret(key).unwrap());
            Node::start(settings).await.unwrap()
        };

        let a = start("a", Some([1; 16])).await;
        let b = start("b", Some([1; 16])).await;
        b.sync_join(a.address(), DEADLINE).await.unwrap();
        tokio::spawn(serve(a.register("calc").await.unwrap()));
        let calc = RemoteRef::name(a.name().clone(), "calc");
        let long = "x".repeat(100_000);
        assert_eq!(b.call(&calc, &Request::Text(long.clone()), DEADLINE).await, Ok(long));

        let demanded = AuthenticationError::Method(vec!["hmac_secret".into()]);
        for (key, error) in [(Some([2; 16]), AuthenticationError::Key), (None, demanded)] {
            let refused = start("c", key).await.sync_join(a.address(), DEADLINE).await;
            assert_eq!(refused, Err(CommandError::Authentication(error).into()));
        }
        assert_eq!(a.members().len(), 2);
    }
}
