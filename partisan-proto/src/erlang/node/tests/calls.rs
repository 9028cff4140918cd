//! Calls and the monitors that come with them.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A node that has called `calc` on alice.
struct Calling {
    bob: Bob,
    pid: RefKind,
    /// The tags of the monitor request and of the call.
    tags: [Term; 2],
}

impl Calling {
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
        self.bob.hear_term(FROM_ALICE, &message::forward(&self.pid, answer).unwrap())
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
        self.bob.hear_term(FROM_ALICE, &message::forward(&to, gen_cast(down)).unwrap())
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
    let mut calling = Calling::start();
    assert!(calling.monitored().is_empty());
    assert_eq!(result(&calling.ends("noproc")), &ended("noproc"));
    // The end may overtake the answer to the monitor request.
    let mut calling = Calling::start();
    assert!(calling.ends("noproc").is_empty());
    assert_eq!(result(&calling.monitored()), &ended("noproc"));
    // No process on alice has ever had the name.
    let mut calling = Calling::start();
    let refused = Term::tuple([Term::atom("error"), Term::atom("badarg")]);
    assert_eq!(result(&calling.answer(0, refused)), &ended("noproc"));
}

#[test]
fn the_monitor_of_a_call_ends_with_it() {
    let is_demonitor = |actions: &[Action]| {
        let sent = sent(actions);
        sent.len() == 1 && sent[0].contains("{demonitor,['alice@127.0.0.1'|<<\"#Ref<0.1.2.3>\">>]")
    };
    let mut calling = Calling::start();
    calling.monitored();
    let answered = calling.answer(1, Term::Integer(7));
    assert_eq!(result(&answered), &Ok(Answer::Value(Term::Integer(7))));
    assert!(is_demonitor(&answered), "{answered:?}");
    assert!(calling.ends("normal").is_empty());

    let mut calling = Calling::start();
    let late = calling.bob.pass(TIMEOUT);
    assert_eq!(result(&late), &Err(CommandError::Timeout));
    assert!(is_demonitor(&calling.monitored()));
}

#[test]
fn a_node_that_cannot_monitor_may_answer_all_the_same() {
    let mut calling = Calling::start();
    calling.monitored();
    assert!(calling.ends("system_limit").is_empty());
    let answered = calling.answer(1, Term::Integer(7));
    assert_eq!(result(&answered), &Ok(Answer::Value(Term::Integer(7))));
}

#[test]
fn a_refused_caller_learns_the_reason_from_its_monitor() {
    let mut bob = Bob::connected();
    for name in ["sink", "calc"] {
        bob.command(Command::Register(name.into()));
    }
    let answer = &sent(&bob.hear(FROM_ALICE, "monitor"))[0];
    let monitor = &answer[answer.find("{ok,").unwrap() + 4..answer.len() - 3];
    let Message::Call { reply_to, .. } = delivered(&bob.hear(FROM_ALICE, "gen_call")).message
    else {
        panic!("no call");
    };
    let command = Command::Reject { to: reply_to, reason: Term::atom("boom") };
    let down = sent(&bob.command(command.clone()));
    let old = "['bob@127.0.0.1'|<<\"#Ref<0.2171967245.3180593153.89008>\">>]";
    assert_eq!(down, [frame("down").text.replace(old, monitor)]);
    assert!(sent(&bob.command(command)).is_empty(), "the monitor is over");
}
