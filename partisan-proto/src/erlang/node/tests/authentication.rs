//! The authentication of Partisan 6.4.

use super::*;
use crate::erlang::authentication::{Challenge, MAX_FRAME, Party, Step};
use crate::erlang::testing::from_hex;
use crate::erlang::{Authentication, AuthenticationError};

// These vectors are not recordings: an Erlang program computed them by the rules in the sources of
// Partisan 6.4.0. Alice's nonce is `[1; 32]`, bob's `[2; 32]`, and the channel binding `[3; 32]`.
const CHALLENGE: &str = "5041555448310102000a63727970746f7369676e000b686d61635f736563726574000f616c69636540313237\
     2e302e302e310020010101010101010101010101010101010101010101010101010101010101010101";
const RESPONSE: &str = "50415554483102000b686d61635f736563726574000d626f62403132372e302e302e31002002020202020202\
     0202020202020202020202020202020202020202020202020200202d45b3cc17ae988ebcb7d62aec6327774e\
     75a6fd7f58d7cac4b6dee08e6e26b601";
const ACCEPTED: &str =
    "50415554483103002068d903825dba140510776630793e5a1e269d317a04597a651cdbe16657b04818";
/// The proof of bob without TLS.
const PLAIN_PROOF: &str = "5104c07a5c07751eb0e2c07f497ccc515ce1fd8e729a3fdab9ac74069f57e3d5";

fn key() -> Authentication {
    Authentication::secret("0123456789abcdef").unwrap()
}

fn step(actions: &[Action]) -> Step {
    match actions {
        [Action::Send { frame, .. }, ..] => Step::decode(&frame[4..]).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn failure(actions: &[Action]) -> AuthenticationError {
    assert!(actions.iter().any(|action| matches!(action, Action::Close { .. })), "{actions:?}");
    let error = actions.iter().find_map(|action| match action {
        Action::Notify(Notification::AuthenticationFailed { error, .. }) => Some(error.clone()),
        _ => None,
    });
    error.expect("a notification")
}

impl Bob {
    fn dialing(authentication: Option<Authentication>) -> Self {
        let mut bob = Self::with(Config { authentication, ..Config::default() });
        let address = "127.0.0.1:7101".parse().unwrap();
        let deadline = Duration::from_secs(60);
        bob.command(Command::SyncJoin { address, deadline });
        bob.handle(Event::Opened { connection: TO_ALICE });
        bob
    }

    /// Alice dials bob and sends a proof for `binding`. The actual TLS binding is `[3; 32]`.
    fn dialed(binding: Option<&[u8; 32]>, method: &str) -> (Self, Vec<Action>) {
        let mut bob = Self::with(Config { authentication: Some(key()), ..Config::default() });
        let Step::Challenge(challenge) =
            step(&bob.handle(Event::Accepted { connection: FROM_ALICE }))
        else {
            panic!("no challenge");
        };
        bob.handle(Event::Encrypted { connection: FROM_ALICE, binding: [3; 32] });
        assert_eq!(bob.node.max_frame(FROM_ALICE), MAX_FRAME);
        let connector = Party { name: alice("").node, nonce: [1; 32], requires_binding: true };
        let proof = key().prove(&challenge.transcript("client", method, &connector, binding));
        let proof = if method == "anonymous" { Vec::new() } else { proof };
        let response = Step::Response { method: method.into(), connector, proof };
        let actions = bob.receive_bytes(FROM_ALICE, &response.encode());
        (bob, actions)
    }

    fn receive_hex(&mut self, text: &str) -> Vec<Action> {
        self.handle(Event::Received { connection: TO_ALICE, frame: from_hex(text).into() })
    }
}

#[test]
fn frames_and_proofs_match_erlang_partisan() {
    let steps = [CHALLENGE, RESPONSE, ACCEPTED].map(|text| {
        let bytes = from_hex(text);
        assert!((0..bytes.len()).all(|length| Step::decode(&bytes[..length]).is_none()));
        let step = Step::decode(&bytes).unwrap();
        assert_eq!(step.encode()[4..], bytes);
        step
    });

    let [
        Step::Challenge(mut challenge),
        Step::Response { method, mut connector, proof: client },
        Step::Accepted { proof: server },
    ] = steps
    else {
        panic!("{steps:?}");
    };

    for (role, proof) in [("client", client), ("server", server)] {
        assert_eq!(
            key().prove(&challenge.transcript(role, &method, &connector, Some(&[3; 32]))),
            proof
        );
    }

    // The same handshake without TLS.
    (challenge.acceptor.requires_binding, connector.requires_binding) = (false, false);
    let plain = challenge.transcript("client", &method, &connector, None);
    assert_eq!(key().prove(&plain), from_hex(PLAIN_PROOF));
}

#[test]
fn error_without_a_key_names_the_required_methods() {
    let actions = Bob::dialing(None).receive_hex(CHALLENGE);
    let error = failure(&actions);
    assert!(error.to_string().contains("by cryptosign or hmac_secret; give"), "{error}");
    assert_eq!(result(&actions), &Err(error.into()), "the join does not wait for its deadline");
}

#[test]
fn acceptor_must_also_authenticate() {
    for is_honest in [true, false] {
        let mut bob = Bob::dialing(Some(key()));
        let Step::Response { method, connector, proof } = step(&bob.receive_hex(CHALLENGE)) else {
            panic!("no response");
        };
        let Some(Step::Challenge(challenge)) = Step::decode(&from_hex(CHALLENGE)) else {
            panic!("no challenge");
        };

        let right = key().prove(&challenge.transcript("server", &method, &connector, None));
        // A dishonest acceptor reflects the connector's own proof.
        let accepted = Step::Accepted { proof: if is_honest { right } else { proof } };
        let actions = bob.receive_bytes(TO_ALICE, &accepted.encode());
        match is_honest {
            true => assert_eq!(sent(&actions), [frame("hello_default").text]),
            false => assert_eq!(failure(&actions), AuthenticationError::Key),
        }
    }

    // This acceptor sends its hello without any challenge.
    let greeted = Bob::dialing(Some(key())).receive(TO_ALICE, "hello_acceptor");
    assert_eq!(failure(&greeted), AuthenticationError::Missing);
}

#[test]
fn no_proof_is_sent_to_an_acceptor_with_an_unexpected_name() {
    let mut bob = Bob::dialing(Some(key()));
    let target = bob.node.connections.get_mut(&TO_ALICE).and_then(|known| known.target.as_mut());
    target.unwrap().name = NodeName::new("carol@127.0.0.1").ok();

    let actions = bob.receive_hex(CHALLENGE);
    assert!(matches!(actions[..], [Action::Close { .. }, Action::Notify(_)]), "{actions:?}");
}

#[test]
fn anonymous_needs_no_key_where_it_is_allowed() {
    let greeted = Bob::dialing(Some(key().or_anonymous())).receive(TO_ALICE, "hello_acceptor");
    assert_eq!(sent(&greeted), [frame("hello_default").text]);

    let mut bob = Bob::dialing(None);
    let acceptor = Party { name: alice("").node, nonce: [1; 32], requires_binding: false };
    let methods = vec!["hmac_secret".into(), "anonymous".into()];
    let response =
        bob.receive_bytes(TO_ALICE, &Step::Challenge(Challenge { methods, acceptor }).encode());
    assert!(matches!(step(&response), Step::Response { method, .. } if method == "anonymous"));
    let accepted = bob.receive_bytes(TO_ALICE, &Step::Accepted { proof: Vec::new() }.encode());
    assert_eq!(sent(&accepted), [frame("hello_default").text]);

    // An acceptor that has only a key refuses the anonymous method.
    assert_eq!(failure(&Bob::dialed(None, "anonymous").1), AuthenticationError::Missing);
}

#[test]
fn connector_must_bind_the_tls_session_and_keep_its_name() {
    // The session's real binding is `[3; 32]`.
    for binding in [None, Some(&[4; 32])] {
        let (_, actions) = Bob::dialed(binding, "hmac_secret");
        assert_eq!((step(&actions), failure(&actions)), (Step::Rejected, AuthenticationError::Key));
    }

    let dialed = || Bob::dialed(Some(&[3; 32]), "hmac_secret").0;
    assert!(sent(&dialed().receive(FROM_ALICE, "hello_bulk"))[0].starts_with("{state,"));

    // After a valid proof, a hello with another name is refused, and so is a plain message.
    for wrong in ["foreign_hello", "to_name"] {
        assert_eq!(failure(&dialed().receive(FROM_ALICE, wrong)), AuthenticationError::Malformed);
    }
}

#[test]
fn terms_are_rejected_before_authentication() {
    let mut bob = Bob::with(Config { authentication: Some(key()), ..Config::default() });
    let frames = testing::frames();

    for frame in &frames {
        bob.handle(Event::Accepted { connection: FROM_ALICE });
        assert_eq!(step(&bob.receive_bytes(FROM_ALICE, &frame.bytes)), Step::Rejected);
    }

    assert_eq!(bob.node.counters().unauthenticated, frames.len() as u64);
    assert!(bob.node.connections.is_empty() && bob.node.peers.is_empty());

    assert_eq!(Authentication::secret("short"), Err(AuthenticationError::ShortKey));
    assert_eq!(alloc::format!("{:?}", key()), "Authentication([\"hmac_secret\"])");
}
