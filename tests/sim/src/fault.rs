//! The outages of a single server and its clients: at random times, or during certain calls.

use crate::server::SERVER;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use turmoil::Sim;

/// Programs work for about this long.
const BUSY_MS: u64 = 1_500;
const FAULTS_MAX: usize = 3;
/// The probability that a fault starts with the previous one, as with a shared switch or power
/// strip.
const TOGETHER: f64 = 0.4;
/// One in this many simulations has a single machine that fails repeatedly.
const SHAKY_EVERY: u64 = 5;
const SHAKES_MAX: usize = 10;
/// The longest time until a request that a machine has sent is executed.
const UNHEARD: Duration = Duration::from_millis(200);
/// The maximum latency of a message.
pub const LATENCY_MAX_MS: u64 = 20;
/// A machine that returns within this time still has its session, which lasts 15 s from a renewal.
const WAITED_FOR: Duration = Duration::from_secs(10);

/// The start or the end of a fault.
#[derive(Clone, Debug)]
pub enum Fault {
    /// A machine's process is killed.
    Killed(String),
    /// The machine loses power, and perhaps data that was not synced.
    PowerLost(String),
    /// The machine restarts.
    Started(String),
    /// Traffic between a machine and the server is delayed.
    Held(String),
    /// The delayed traffic is delivered.
    Released(String),
    /// Traffic between them is dropped, and connections break.
    Cut(String),
    /// Only traffic from the machine is dropped.
    OutboundCut(String),
    /// Only traffic to the machine is dropped.
    InboundCut(String),
    /// The partition ends.
    Reconnected(String),
}

impl Fault {
    /// The affected machine.
    fn machine(&self) -> &str {
        let (Fault::Killed(machine)
        | Fault::PowerLost(machine)
        | Fault::Started(machine)
        | Fault::Held(machine)
        | Fault::Released(machine)
        | Fault::Cut(machine)
        | Fault::OutboundCut(machine)
        | Fault::InboundCut(machine)
        | Fault::Reconnected(machine)) = self;
        machine
    }

    /// Injects the fault. `lose_power` applies a power loss to the disk of a machine.
    pub fn inject_into<E>(
        &self,
        sim: &mut Sim<'_>,
        lose_power: impl FnOnce(&str) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Fault::Killed(machine) => sim.crash(machine.as_str()),
            Fault::PowerLost(machine) => {
                sim.crash(machine.as_str());
                lose_power(machine)?;
            }
            Fault::Started(machine) => sim.bounce(machine.as_str()),
            Fault::Held(machine) => sim.hold(machine.as_str(), SERVER),
            Fault::Released(machine) => sim.release(machine.as_str(), SERVER),
            Fault::Cut(machine) => sim.partition(machine.as_str(), SERVER),
            Fault::OutboundCut(machine) => sim.partition_oneway(machine.as_str(), SERVER),
            Fault::InboundCut(machine) => sim.partition_oneway(SERVER, machine.as_str()),
            Fault::Reconnected(machine) => sim.repair(machine.as_str(), SERVER),
        }
        Ok(())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The machines and periods whose changes other clients may not see: just before and during a
/// machine's outage, or since the server went down.
pub fn unreachable_periods(plan: &[(Duration, Fault)]) -> Vec<(String, (Duration, Duration))> {
    let mut unreachable_periods = Vec::new();
    let mut server_away = None;
    let server_dies = plan.iter().any(|(_, f)| matches!(f, Fault::Started(m) if m == SERVER));
    for (index, (at, fault)) in plan.iter().enumerate() {
        let machine = match fault {
            Fault::Killed(machine) | Fault::PowerLost(machine) if machine == SERVER => {
                server_away = Some(*at);
                continue;
            }
            Fault::Started(machine) if machine == SERVER => {
                server_away = None;
                continue;
            }
            Fault::Killed(machine)
            | Fault::PowerLost(machine)
            | Fault::Held(machine)
            | Fault::Cut(machine)
            | Fault::OutboundCut(machine)
            | Fault::InboundCut(machine) => machine,
            Fault::Started(_) | Fault::Released(_) | Fault::Reconnected(_) => continue,
        };
        let is_back = |(_, fault): &&(Duration, Fault)| match fault {
            Fault::Started(other) | Fault::Released(other) | Fault::Reconnected(other) => {
                other == machine
            }
            _ => false,
        };
        let back = plan[index..].iter().find(is_back).map_or(Duration::MAX, |(at, _)| *at);
        let is_heard = match fault {
            // Its sent requests arrive, unless the server dies as well (SEMANTICS P21).
            Fault::Killed(_) => !server_dies,
            // Readers wait for it (P27).
            Fault::Held(_) => back < *at + WAITED_FOR,
            // Simulated TCP does not retransmit, so even a brief loss can stall the connections until
            // their ping timeout, which is as long as a session term.
            _ => false,
        };
        if is_heard {
            continue;
        }
        let from = server_away.unwrap_or(*at).saturating_sub(UNHEARD);
        unreachable_periods.push((machine.clone(), (from, back)));
    }
    unreachable_periods
}

/// The clients that no fault affects. No call on them may fail with an I/O error.
pub fn healthy(plan: &[(Duration, Fault)], clients: &[String]) -> Vec<String> {
    let fails = |machine: &str| plan.iter().any(|(_, fault)| fault.machine() == machine);
    let healthy = clients.iter().filter(|client| !fails(SERVER) && !fails(client));
    healthy.cloned().collect()
}

/// The faults for a seed, in chronological order. A machine has at most one at a time.
pub fn plan(seed: u64, random: &mut StdRng, clients: &[String]) -> Vec<(Duration, Fault)> {
    if seed.is_multiple_of(SHAKY_EVERY) {
        let client = random.random_range(0..clients.len());
        let machine = if random.random_bool(0.5) { SERVER } else { &clients[client] };
        return brief_outages(random, machine);
    }
    let (mut all, mut begun) = (Vec::new(), None);
    let mut machines: Vec<String> = clients.to_vec();
    machines.push(SERVER.to_owned());
    for _ in 0..random.random_range(0..=FAULTS_MAX) {
        if machines.is_empty() {
            break;
        }
        let machine = machines.swap_remove(random.random_range(0..machines.len()));
        let at = match begun {
            Some(begun) if random.random_bool(TOGETHER) => begun + random.random_range(0..50),
            _ => random.random_range(0..BUSY_MS),
        };
        begun = Some(at);
        // Most are short; some outlast leases and sessions.
        let long = random.random_bool(0.3);
        let lasts = random.random_range(1..if long { 60_000 } else { 3_000 });
        let (begins, ends) = OUTAGES[random.random_range(0..kinds(&machine))].of(machine);
        all.push((Duration::from_millis(at), begins));
        all.push((Duration::from_millis(at + lasts), ends));
    }
    all.sort_by_key(|(at, _)| *at);
    all
}

/// Repeated brief outages of one kind on one machine, which interrupt many operations.
fn brief_outages(random: &mut StdRng, machine: &str) -> Vec<(Duration, Fault)> {
    // No power loss: the changes that it may undo would mask real losses.
    let kind = random.random_range(1..kinds(machine));
    let longest = [20, 300, 3_000, 20_000][random.random_range(0..4)];
    let (mut all, mut at) = (Vec::new(), 0);
    for _ in 0..random.random_range(2..=SHAKES_MAX) {
        let (begins, ends) = OUTAGES[kind].of(machine.to_owned());
        at += random.random_range(1..BUSY_MS / 4);
        all.push((Duration::from_millis(at), begins));
        at += random.random_range(1..longest);
        all.push((Duration::from_millis(at), ends));
    }
    all
}

/// How many kinds of outage a machine can have.
pub fn kinds(machine: &str) -> usize {
    if machine == SERVER { 2 } else { OUTAGES.len() }
}

/// A kind of outage.
#[derive(Clone, Copy, Debug)]
pub enum Outage {
    PowerLoss,
    Kill,
    Hold,
    Cut,
    CutOutbound,
    CutInbound,
}

/// The first two can also hit the server.
pub const OUTAGES: [Outage; 6] = [
    Outage::PowerLoss,
    Outage::Kill,
    Outage::Hold,
    Outage::Cut,
    Outage::CutOutbound,
    Outage::CutInbound,
];

impl Outage {
    /// The faults that start and end this outage on a machine.
    pub fn of(self, machine: String) -> (Fault, Fault) {
        match self {
            Outage::PowerLoss => (Fault::PowerLost(machine.clone()), Fault::Started(machine)),
            Outage::Kill => (Fault::Killed(machine.clone()), Fault::Started(machine)),
            Outage::Hold => (Fault::Held(machine.clone()), Fault::Released(machine)),
            Outage::Cut => (Fault::Cut(machine.clone()), Fault::Reconnected(machine)),
            Outage::CutOutbound => {
                (Fault::OutboundCut(machine.clone()), Fault::Reconnected(machine))
            }
            Outage::CutInbound => (Fault::InboundCut(machine.clone()), Fault::Reconnected(machine)),
        }
    }
}

/// Outages that begin while a certain call is in flight.
#[derive(Debug)]
pub struct CallTrigger {
    /// The first words of the calls.
    pub calls: &'static [&'static str],
    /// What happens to the machine that makes the call.
    pub caller: Option<Outage>,
    /// What happens to the server, which always returns soon.
    pub server: Option<Outage>,
    /// The delay of the server's outage after the caller's.
    pub server_after_ms: u64,
    /// Duration of the caller's outage.
    pub lasts_ms: Range<u64>,
    /// The number of ambushes in one simulation.
    pub times: usize,
}

impl CallTrigger {
    /// The faults, in order, for a call that `caller` has begun `now`.
    pub fn plan(&self, caller: &str, now: Duration, random: &mut StdRng) -> Vec<(Duration, Fault)> {
        let at = now + Duration::from_millis(random.random_range(0..LATENCY_MAX_MS));
        let later = at + Duration::from_millis(self.server_after_ms);
        let victims = [
            (self.caller, caller, at, self.lasts_ms.clone()),
            (self.server, SERVER, later, 20..300),
        ];
        let mut all = Vec::new();
        for (outage, machine, at, lasts_ms) in victims {
            let Some((begins, ends)) = outage.map(|outage| outage.of(machine.into())) else {
                continue;
            };
            let lasts = Duration::from_millis(random.random_range(lasts_ms));
            all.extend([(at, begins), (at + lasts, ends)]);
        }
        all.sort_by_key(|(at, _)| *at);
        all
    }
}
