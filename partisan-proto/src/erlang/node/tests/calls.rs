//! Calls and the monitors that come with them.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A node that has called `calc` on alice.
struct PendingCall {
    bob: Bob,
    pid: RefKind,
    /// The tags of the monitor request and of the call.
    tags: [Term; 2],
}

impl PendingCall {
    fn start() -> Self {
        let mut bob = Bob::connected();
        let request = Term::atom("get");
        let command = Command::Call { to: alice("calc"), request, timeout: TIMEOUT };
        let asked = requests(&bob.command(command));
        let [(pid, monitor), (caller, call)] = asked.try_into().unwrap();
        assert_eq!(pid, caller);
        assert_ne!(monitor, call);
        Self { bob, pid, tags: [monitor, call] }
    }

    fn answer(&mut self, tag: usize, value: Term) -> Vec<Action> {
        let answer = Term::tuple([self.tags[tag].clone(), value]);
        self.bob.receive_term(FROM_ALICE, &message::forward(&self.pid, answer).unwrap())
    }

    fn monitored(&mut self) -> Vec<Action> {
        self.answer(0, Term::tuple([Term::atom("ok"), monitor()]))
    }

    fn ends(&mut self, reason: &'static str) -> Vec<Action> {
        let target = alice("calc").to_term();
        let kind = Term::atom("DOWN");
        let process = Term::atom("process");
        let down = Term::tuple([kind, monitor(), process, target, Term::atom(reason)]);
        let to = message::name(message::MONITOR);
        self.bob.receive_term(FROM_ALICE, &message::forward(&to, gen_cast(down)).unwrap())
    }
}

fn monitor() -> Term {
    Term::improper([Term::atom("alice@127.0.0.1")], Term::text("#Ref<0.1.2.3>"))
}

fn ended(reason: &'static str) -> Result<Answer, CommandError> {
    Err(CommandError::Ended { server: alice("calc"), reason: Term::atom(reason) })
}

#[test]
fn a_call_to_a_missing_server_fails_at_once() {
    let mut pending = PendingCall::start();
    assert!(pending.monitored().is_empty());
    assert_eq!(result(&pending.ends("noproc")), &ended("noproc"));

    // The `DOWN` may overtake the reply to the monitor request.
    let mut pending = PendingCall::start();
    assert!(pending.ends("noproc").is_empty());
    assert_eq!(result(&pending.monitored()), &ended("noproc"));

    // No process on alice has ever had the name.
    let mut pending = PendingCall::start();
    let refused = Term::tuple([Term::atom("error"), Term::atom("badarg")]);
    assert_eq!(result(&pending.answer(0, refused)), &ended("noproc"));
}

#[test]
fn completed_call_removes_its_monitor() {
    let is_demonitor = |actions: &[Action]| {
        let sent = sent(actions);
        sent.len() == 1 && sent[0].contains("{demonitor,['alice@127.0.0.1'|<<\"#Ref<0.1.2.3>\">>]")
    };

    let mut pending = PendingCall::start();
    pending.monitored();
    let answered = pending.answer(1, Term::Integer(7));
    assert_eq!(result(&answered), &Ok(Answer::Value(Term::Integer(7))));
    assert!(is_demonitor(&answered), "{answered:?}");
    assert!(pending.ends("normal").is_empty());

    // The call times out before alice confirms the monitor.
    let mut pending = PendingCall::start();
    let late = pending.bob.advance(TIMEOUT);
    assert_eq!(result(&late), &Err(CommandError::Timeout));
    assert!(is_demonitor(&pending.monitored()));
}

#[test]
fn call_survives_the_eviction_of_its_monitor() {
    let mut pending = PendingCall::start();
    pending.monitored();
    assert!(pending.ends("system_limit").is_empty());
    let answered = pending.answer(1, Term::Integer(7));
    assert_eq!(result(&answered), &Ok(Answer::Value(Term::Integer(7))));
}

#[test]
fn a_refused_caller_learns_the_reason_from_its_monitor() {
    let mut bob = Bob::connected();
    for name in ["sink", "calc"] {
        bob.command(Command::Register(name.into()));
    }

    // Alice monitors `sink`, then calls `calc`. Bob's reply contains the monitor's reference.
    let answer = &sent(&bob.receive(FROM_ALICE, "monitor"))[0];
    let monitor = &answer[answer.find("{ok,").unwrap() + 4..answer.len() - 3];
    let Message::Call { reply_to, .. } = delivered(&bob.receive(FROM_ALICE, "gen_call")).message
    else {
        panic!("no call");
    };

    let command = Command::Reject { to: reply_to, reason: Term::atom("boom") };
    let down = sent(&bob.command(command.clone()));
    let old = "['bob@127.0.0.1'|<<\"#Ref<0.2171967245.3180593153.89008>\">>]";
    assert_eq!(down, [frame("down").text.replace(old, monitor)]);

    assert!(sent(&bob.command(command)).is_empty(), "the monitor has already fired");
}
