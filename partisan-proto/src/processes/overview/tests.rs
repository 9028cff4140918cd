//! Tests of top-N lists, loss counts, concerns and the encoding.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;

use super::*;
use crate::driver::built_in::{FULL_OVERVIEW, OVERVIEW};
use crate::processes::groups::GroupCounts;
use crate::processes::host::Directory;
use crate::processes::mailbox::{Admission, FlowControl, Load, OVERFLOW_BYTES};
use crate::processes::topics::TopicCounts;
use crate::processes::{ActorContext, Input};
use crate::types::{
    Duration, Incarnation, ProcessId, ProcessName, Serial, read_whole, write_whole,
};

const SECOND: Duration = Duration::from_secs(1);

fn topics(losses: &Losses, seconds: u32) -> Topics {
    let all = [("a", 1), ("b", 2)].into_iter();
    let now = Instant::ZERO + SECOND * seconds;
    Topics::new(TopicCounts::default(), 9, 8, all, losses, now)
}

fn voter(node: u64, is_connected: bool) -> Voter {
    Voter { node: NodeId::from_u64(node), is_connected }
}

fn keyed(kind: &str, role: Role, other: Role) -> Keyed {
    let router = |node, role| Router { node: NodeId::from_u64(node), role, proposed: 128 };
    let kind = kind.into();
    let shards = vec![3, 200];
    let routers = vec![router(1, role), router(2, other)];
    Keyed {
        kind,
        role,
        shards,
        servers: 4,
        waiting: 5,
        failed: 6,
        routers,
        details: None,
        calls: None,
        on_probation: Vec::new(),
        detours: Vec::new(),
    }
}

/// Counts a process with the name `p{serial}`, whose mailbox is full at 1,000 bytes.
fn add(all: &mut Mailboxes, serial: u64, label: &str, bytes: usize, taken: usize) {
    let process =
        ProcessId { node: NodeId::from_u64(1), birth: Incarnation(2), serial: Serial(serial) };
    let name = ProcessName::new(&format!("p{serial}")).unwrap();
    let mut directory = Directory::new(process.birth);
    directory.add(process.serial, (), Some(&name), None, false).unwrap();
    let mut admission = Admission::new(Load { bytes: 1_000, ..Load::MAILBOX });
    admission.add(bytes, &mut FlowControl::new(OVERFLOW_BYTES));
    all.add(Receiver::Process(process, label), &admission, taken, &directory);
}

/// An overview with one of everything, and with a problem in each part.
fn unhealthy_overview() -> Overview {
    let mut overview = Overview::default();
    let mut losses = Losses::default();
    add(&mut overview.mailboxes, 7, "room", 1_000, 2);
    losses.note(Instant::ZERO, "b", 12, 1);
    let voters = vec![voter(1, true), voter(2, false), voter(3, false)];
    overview.groups = Some(Groups::new(GroupCounts::default(), [("g", 3, 2)].into_iter()));
    overview.topics = Some(topics(&losses, 1));
    overview.leases = Some(Leases { voters, is_starting: false, held: 2, waiting: 1 });
    overview.keyed = vec![keyed("rooms", Role::CutOff, Role::Host)];
    overview
}

#[test]
fn a_top_list_keeps_the_largest_rows_and_breaks_ties_by_arrival() {
    let names: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();

    // Four groups share each size from 0 to 249.
    let all = names.iter().zip(0..).map(|(name, number)| (name.as_str(), number % 250, 1));
    let largest = Groups::new(GroupCounts::default(), all).largest;
    let names: Vec<&str> = largest.iter().map(|group| group.name.as_str()).collect();
    assert_eq!(names, ["249", "499", "749", "999", "248", "498", "748", "998", "247", "497"]);
}

#[test]
fn a_full_mailbox_comes_before_one_with_more_messages() {
    let mut all = Mailboxes::default();

    // Process `n` has one message in its mailbox and 100 * `n` taken. Only process 51 is full.
    (1..=50).for_each(|serial| add(&mut all, serial, "", 1, 100 * serial as usize));
    add(&mut all, 51, &"é".repeat(1_000), 1_000, 0);

    let rows: Vec<_> = all.fullest.iter().map(|row| (row.title(), row.messages)).collect();
    assert_eq!((rows.len(), &rows[..2]), (MAX_ROWS, &[("p51", 1), ("p50", 5_001)][..]));
    assert_eq!(all.fullest[0].label.chars().count(), 300);
    assert_eq!(all.processes, Total { mailboxes: 51, full: 1, messages: 127_551, bytes: 1_050 });
}

#[test]
fn recent_losses_rank_first_and_totals_survive_eviction() {
    let mut losses = Losses::default();
    losses.note(Instant::ZERO, "old", 1_000, 0);
    losses.note(Instant::ZERO, "none", 0, 0);
    (0..2).for_each(|_| losses.note(Instant::ZERO + SECOND * 30, "new", 2, 1));
    let names = |losses: &Losses, seconds| {
        topics(losses, seconds).losses.into_iter().map(|loss| loss.name).collect::<Vec<_>>()
    };

    assert_eq!(names(&losses, 59), ["old", "new"]);
    assert_eq!(names(&losses, 60), ["new", "old"]);

    // With 255 more topics, `old` is evicted. The total is 1,000 + 4 + 255.
    (0..255).for_each(|topic| losses.note(Instant::ZERO + SECOND * 40, &topic.to_string(), 1, 0));
    let topics = topics(&losses, 41);
    assert_eq!((topics.missed, topics.gaps, topics.losses.len()), (1_259, 2, MAX_ROWS));
    assert_eq!(topics.losses[0], Loss { name: "new".into(), missed: 4, gaps: 2, age: SECOND * 11 });
}

#[test]
fn kinds_are_sorted_and_bounded() {
    #[derive(Debug)]
    struct Kind(usize);
    impl Actor for Kind {
        fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
        fn inspect(&self, _: Instant, overview: &mut Overview) {
            overview.keyed.push(keyed(&format!("{:02}", self.0), Role::Host, Role::Host));
        }
    }

    let mut overview = Overview::default();
    (0..50).rev().for_each(|kind| overview.add_server(Instant::ZERO, &Kind(kind)));
    let kinds = overview.keyed.iter().map(|keyed| keyed.kind.parse::<usize>().unwrap());
    assert!(kinds.eq(0..MAX_KINDS));
}

#[test]
fn probations_and_detours_are_concerns_that_only_the_full_overview_carries() {
    let [host, relay] = [2, 3].map(NodeId::from_u64);
    let detours = vec![Detour { host, relay }];
    let rooms =
        Keyed { on_probation: vec![relay], detours, ..keyed("rooms", Role::Host, Role::Host) };
    let overview = Overview { keyed: vec![rooms], ..Overview::default() };

    let carried = |function| Overview::read(&overview.write(function).unwrap()).unwrap();
    assert_eq!(carried(FULL_OVERVIEW), overview);
    assert_eq!(carried(OVERVIEW).keyed[0].detours, []);

    let expected = [
        "rooms: on probation after repeated crashes or losses of the quorum: n3",
        "rooms: the link is down, so calls take a detour: to n2 through n3",
    ];
    assert_eq!(overview.with_names(|node| format!("n{}", node.as_u64())).concerns(), expected);
}

#[test]
fn concerns_name_what_is_wrong_and_nothing_else() {
    let mut overview = unhealthy_overview().with_names(|node| format!("n{}", node.as_u64()));
    let expected = [
        "no majority, so no leases: 1 of 3 voters connected; missing: n2, n3",
        "rooms: this node takes no shards until a majority of the voters answers",
        "subscribers missed publications in the last minute: b (12)",
        "behind: p7 (3 waiting, full)",
    ];
    assert_eq!(overview.concerns(), expected);

    overview.leases.as_mut().unwrap().voters[1].is_connected = true;
    overview.keyed[0].routers[1].role = Role::Leaving;
    overview.topics.as_mut().unwrap().losses[0].age = SECOND * 60;
    overview.mailboxes.fullest[0].is_full = false;
    let expected = [
        "2 of 3 voters connected; missing: n3",
        "rooms: no node takes shards, so calls wait and fail",
    ];
    assert_eq!(overview.concerns(), expected);
    assert_eq!(Overview::default().concerns(), [""; 0]);
}

/// Nodes send each other overviews, so these bytes never change.
#[test]
fn an_overview_keeps_its_encoding() {
    let bytes = write_whole(&unhealthy_overview()).unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let parts = [
        "0000000000000000010103e80701010102070102703704726f6f6d0301",
        "01000000000101670302",
        "0100000000090c0108020162020161010101620c010100",
        "0103010102000300000201",
        "0105726f6f6d73010203c8040506020101800102008001",
    ];
    assert_eq!(hex, parts.concat());
    assert_eq!(read_whole::<Overview>(&bytes), Ok(unhealthy_overview()));
}

#[test]
fn details_are_appended_only_to_the_full_overview() {
    let old = unhealthy_overview();
    let mut new = unhealthy_overview();
    new.problems.push("p".into());
    new.keyed[0].details = Some(KeyedDetails {
        is_drained: true,
        moving: 2,
        moves: 3,
        vote_waits: 4,
        crashes: 5,
        shed: None,
    });

    let short = new.write(OVERVIEW).unwrap();
    let full = new.write(FULL_OVERVIEW).unwrap();
    assert_eq!(short, write_whole(&old).unwrap());

    let details = [1, 1, b'p', 1, 1, 1, 2, 3, 4, 5];
    assert_eq!(full, [&short[..], &details, &[0, 1, 0], &[1, 0, 0]].concat());

    assert_eq!(Overview::read(&short), Ok(old));
    assert_eq!(Overview::read(&[&full[..], b"of a later version"].concat()), Ok(new.clone()));
    assert!(Overview::read(&full[..full.len() - 1]).is_err());

    new.keyed[0].role = Role::Client;
    new.leases.as_mut().unwrap().is_starting = true;
    let concerns = new.with_names(NodeId::as_u64).concerns();
    assert_eq!(concerns[0], "p");
    assert!(concerns[2].starts_with("this voter gives no votes"), "{concerns:?}");
    assert_eq!(concerns[3], "rooms: this node is drained");
}

#[test]
fn warnings_and_calls_keep_their_encoding() {
    let mut overview = unhealthy_overview();
    let mut stats = CallStats::default();

    stats.on_successes(7);
    stats.on_cancel();
    stats.on_failure(Instant::ZERO, "k", "e");
    stats.on_handled(Instant::ZERO, "s", SECOND * 2);
    stats.add_to(Instant::ZERO, &mut overview.keyed[0]);
    overview.warnings.push("w".into());

    let bytes = overview.write(FULL_OVERVIEW).unwrap();
    let calls = [1, 1, b'w', 1, 1, 7, 1, 1, 1, b'k', 1, 1, b'e', 1, 1, b's', 2, 0];
    assert!(bytes.ends_with(&[&calls[..], &[1, 0, 0]].concat()));
    assert_eq!(Overview::read(&bytes), Ok(overview));
}

#[test]
fn a_hot_key_is_found_among_many_and_is_listed_for_a_minute() {
    let mut stats = CallStats::default();

    // 1,000 keys fail twice each. In the second half, `hot` fails 100 times.
    for number in 0..2_000_u32 {
        let key = (number / 2).to_string();
        stats.on_failure(Instant::ZERO, &key, "timeout");
        stats.on_handled(Instant::ZERO, &key, SECOND * number);
        if number >= 1_000 && number.is_multiple_of(10) {
            stats.on_failure(Instant::ZERO, "hot", "overloaded");
        }
    }

    assert!(format!("{stats:?}").len() < 10_000, "the tables are bounded");
    let after = |seconds: u32| {
        let mut keyed = keyed("rooms", Role::Host, Role::Host);
        stats.add_to(Instant::ZERO + SECOND * seconds, &mut keyed);

        // The fixture `keyed` starts with 6 failures.
        assert_eq!(keyed.failed, 6 + 2_100);
        keyed.calls.unwrap()
    };

    let KeyedCalls { failing, slowest, .. } = after(59);
    assert_eq!(
        failing[0],
        FailingKey { key: "hot".into(), failed: 100, error: "overloaded".into() }
    );
    assert_eq!(slowest[1], SlowKey { key: "998".into(), duration: SECOND * 1_997 });
    assert_eq!([failing.len(), slowest.len()], [MAX_ROWS; 2]);
    assert_eq!(after(60), KeyedCalls::default());
}
