//! The list of all commands, and the lookup of a command by name.
//!
//! The `commands!` macro generates [`Command`], [`AnyCommand`] and [`COMMANDS`] from one list. The replies of `COMMAND` and
//! the page `commands.md` are generated from [`COMMANDS`]. [`find`] runs for every request, so it uses a perfect hash of the
//! name that is computed at compile time.
//!
//! Invariants:
//!
//! - Commands and their subcommands are sorted by name.
//! - A name has at most 16 bytes, and no two commands share their first eight letters, which are the input of the hash.
//! - [`Command`] is public and exhaustive, so neither it nor any type in it may change. A new command, or new arguments of an
//!   existing one, become a variant of [`AnyCommand`].

use bytes::Bytes;

use crate::command::acl::{self, Acl};
use crate::command::acl_tools::{AclDryRun, AclGenPass, AclShare};
use crate::command::auth::{self, Auth};
use crate::command::client::{self, ClientCommand};
use crate::command::command_query::{self, CommandQuery};
use crate::command::config::{self, ConfigQuery};
use crate::command::eack::{self, EAck};
use crate::command::eall::{self, EAll, EAllFiltered, EAllOrdered};
use crate::command::eappend::{self, EAppend};
use crate::command::ebackup::{self, EBackup};
use crate::command::ecluster::{self, ECluster};
use crate::command::eerase::{self, EErase};
use crate::command::eerasure::{self, EErasure};
use crate::command::eget::{self, EGet};
use crate::command::egroup::{self, EGroup};
use crate::command::emappend::{self, EMAppend};
use crate::command::epscan::{self, EPScan};
use crate::command::epseek::{self, EPSeek};
use crate::command::epseq::{self, EPSeq};
use crate::command::epsub::{self, EPSub, EPSubFiltered};
use crate::command::eread::{self, ERead};
use crate::command::eread_filtered::EReadFiltered;
use crate::command::eretain::{self, ERetain};
use crate::command::escan::{self, EScan, EScanFields};
use crate::command::eseek::{self, ESeek};
use crate::command::esinfo::{self, ESInfo};
use crate::command::estreams::{self, EStreams};
use crate::command::esub::{self, ESub};
use crate::command::esver::{self, ESVer};
use crate::command::etrim::{self, ETrim};
use crate::command::eunsub::{self, EUnsub};
use crate::command::ewrite::{self, EWrite};
use crate::command::hello::{self, CheckedHello, Hello};
use crate::command::latency::{self, Latency};
use crate::command::memory::{self, Memory};
use crate::command::pubsub::{self, Channel, PubSub};
use crate::command::redis::{self, ModuleQuery, OnlyDatabase};
use crate::command::slowlog::{self, SlowLog};
use crate::command::spec::Spec;
use crate::command::transaction;
use crate::command::words::{Encode, Words};
use crate::keyword::{BLANKS, Letters, key};

/// Makes the request types and the table from one list, which has a row for each command, sorted by name.
///
/// | row | meaning |
/// |---|---|
/// | `Name(Type) = SPEC;` | a variant of [`Command`]. No such row may be added |
/// | `Name(Type) = SPEC, added { Other(Type), };` | the same, with new forms that are variants of [`AnyCommand`] |
/// | `= SPEC, added { Name(Type), };` | a new command |
macro_rules! commands {
    ($(
        $($(#[$doc:meta])* $name:ident $(($content:ty))?)? = $spec:path
        $(, added { $($(#[$added_doc:meta])* $added:ident($added_content:ty),)+ })?;
    )*) => {
        /// One request of the base set. This type never changes; [`AnyCommand`] has the requests that were added later.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command {
            $($($(#[$doc])* $name $(($content))?,)?)*
        }

        /// Any request that the server understands. Later versions add variants.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum AnyCommand {
            /// A request that [`Command`] can express. The parser uses this variant whenever it can.
            Base(Command),
            $($($($(#[$added_doc])* $added($added_content),)+)?)*
        }

        /// Every command we know, sorted by name.
        pub static COMMANDS: &[Spec] = &[$($spec),*];

        impl Command {
            /// The entry of the table this request was read by; of a subcommand, the command it belongs to.
            pub fn spec(&self) -> &'static Spec {
                match self {
                    $($(Self::$name { .. } => &$spec,)?)*
                }
            }

            /// Writes the words behind the name.
            pub(crate) fn encode(&self, words: &mut Words) {
                $($(commands!(@words self, words, $name $(($content))?);)?)*
            }
        }

        impl AnyCommand {
            /// The entry of the table for this request. For a subcommand, it is the entry of its command.
            pub fn spec(&self) -> &'static Spec {
                match self {
                    Self::Base(command) => command.spec(),
                    $($($(Self::$added(_))|+ => &$spec,)?)*
                }
            }

            /// Writes the arguments after the name.
            pub(crate) fn encode(&self, words: &mut Words) {
                match self {
                    Self::Base(command) => command.encode(words),
                    $($($(Self::$added(content) => content.encode(words),)+)?)*
                }
            }
        }
    };
    (@words $command:ident, $words:ident, $name:ident ($content:ty)) => {
        if let Self::$name(content) = $command {
            content.encode($words);
        }
    };
    (@words $command:ident, $words:ident, $name:ident) => {};
}

commands! {
    /// Users and their rights.
    Acl(Acl) = acl::SPEC, added {
        /// Ask whether a user may send a request.
        AclDryRun(AclDryRun),
        /// Generate a password.
        AclGenPass(AclGenPass),
        /// Share the users of this node.
        AclShare(AclShare),
    };
    /// Log in.
    Auth(Auth) = auth::SPEC;
    /// Connections.
    Client(ClientCommand) = client::SPEC;
    /// Refused; the words behind CLUSTER.
    Cluster(Vec<Bytes>) = redis::CLUSTER;
    /// Which commands there are.
    Command(CommandQuery) = command_query::SPEC;
    /// Settings.
    Config(ConfigQuery) = config::SPEC;
    /// Number of streams.
    DbSize = redis::DBSIZE;
    /// Forget what was queued since Multi.
    Discard = transaction::DISCARD;
    /// Acknowledge events of a subscription.
    EAck(EAck) = eack::SPEC;
    /// Read events of all partitions.
    EAll(EAll) = eall::SPEC, added {
        /// Read events of all partitions in one order.
        EAllOrdered(EAllOrdered),
        /// Read the events of all partitions that pass a filter, or wait for them.
        EAllFiltered(EAllFiltered),
    };
    /// Append one event.
    EAppend(EAppend) = eappend::SPEC;
    /// What a backup asks.
    EBackup(EBackup) = ebackup::SPEC;
    /// Answer with the message.
    Echo(Bytes) = redis::ECHO;
    /// `ECLUSTER …`.
    ECluster(ECluster) = ecluster::SPEC;
    = eerase::SPEC, added {
        /// Erase the content of events.
        EErase(EErase),
    };
    = eerasure::SPEC, added {
        /// Find the events for an erasure, or list erasures.
        EErasure(EErasure),
    };
    /// Read an event by id.
    EGet(EGet) = eget::SPEC;
    = egroup::SPEC, added {
        /// Consumer groups.
        EGroup(EGroup),
    };
    /// Append events to several streams, all or none.
    EMAppend(EMAppend) = emappend::SPEC;
    /// Read events of a partition.
    EPScan(EPScan) = epscan::SPEC;
    /// Sequence of a partition at a time.
    EPSeek(EPSeek) = epseek::SPEC;
    /// Sequence of the last event of a partition.
    EPSeq(EPSeq) = epseq::SPEC;
    /// Follow partitions.
    EPSub(EPSub) = epsub::SPEC, added {
        /// Follow the events of partitions that pass a filter.
        EPSubFiltered(EPSubFiltered),
    };
    /// Read events of several streams or partitions, or wait for them.
    ERead(ERead) = eread::SPEC, added {
        /// Read the events of partitions or of a key that pass a filter, or wait for them.
        EReadFiltered(EReadFiltered),
    };
    = eretain::SPEC, added {
        /// Retention rules.
        ERetain(ERetain),
    };
    /// Read events of a stream.
    EScan(EScan) = escan::SPEC, added {
        /// Read selected fields of the events of a stream.
        EScanFields(EScanFields),
    };
    /// Version of a stream at a time.
    ESeek(ESeek) = eseek::SPEC;
    /// Describe a stream.
    ESInfo(ESInfo) = esinfo::SPEC;
    /// List streams.
    EStreams(EStreams) = estreams::SPEC;
    /// Follow streams.
    ESub(ESub) = esub::SPEC;
    /// Version of the last event of a stream.
    ESVer(ESVer) = esver::SPEC;
    = etrim::SPEC, added {
        /// Trim a stream, or undo that.
        ETrim(ETrim),
    };
    /// End a subscription.
    EUnsub(EUnsub) = eunsub::SPEC;
    = ewrite::SPEC, added {
        /// Append events with tags, if all conditions hold.
        EWrite(EWrite),
    };
    /// Append what was queued since Multi, all or none.
    Exec = transaction::EXEC;
    /// Choose the protocol, log in, name the connection.
    Hello(Hello) = hello::SPEC, added {
        /// `HELLO` that names the database which the client expects.
        CheckedHello(CheckedHello),
    };
    /// Sections of the state of the server, as sent; none is the default ones.
    Info(Vec<Bytes>) = redis::INFO;
    /// How long requests take.
    Latency(Latency) = latency::SPEC;
    /// What takes room.
    Memory(Memory) = memory::SPEC;
    /// There are none.
    Module(ModuleQuery) = redis::MODULE;
    /// Begin a transaction: what follows waits for Exec.
    Multi = transaction::MULTI;
    /// Answer, with the message if there is one.
    Ping(Option<Bytes>) = redis::PING;
    /// The same as Subscribe by globs.
    PSubscribe(Vec<Bytes>) = pubsub::PSUBSCRIBE;
    /// Who receives what.
    PubSub(PubSub) = pubsub::PUBSUB;
    /// End what `PSubscribe` began; all of it without globs.
    PUnsubscribe(Vec<Bytes>) = pubsub::PUNSUBSCRIBE;
    /// Answer, then close.
    Quit = redis::QUIT;
    /// Refused.
    ReadOnly = redis::READONLY;
    /// Refused.
    ReadWrite = redis::READWRITE;
    /// Put the connection back to how it started.
    Reset = redis::RESET;
    /// Role as Redis clients understand it.
    Role = redis::ROLE;
    /// Database 0.
    Select(OnlyDatabase) = redis::SELECT;
    /// Requests that took long.
    SlowLog(SlowLog) = slowlog::SPEC;
    /// Receive events as pub/sub messages.
    Subscribe(Vec<Channel>) = pubsub::SUBSCRIBE;
    /// The time of the server.
    Time = redis::TIME;
    /// End what Subscribe began; all of it without names.
    Unsubscribe(Vec<Bytes>) = pubsub::UNSUBSCRIBE;
    /// Nothing is ever watched.
    Unwatch = transaction::UNWATCH;
    /// Refused; the words behind WATCH.
    Watch(Vec<Bytes>) = transaction::WATCH;
}

/// Names in the order of [`COMMANDS`].
static NAMES: [Letters; COMMANDS.len()] = names();

/// By what the letters of a name come to, the position of the one command that it can be.
static SLOTS: [u8; 256] = slots();

/// With this factor no two names share a slot.
const FACTOR: u64 = factor();

/// The command of this name, in any case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    position(name).and_then(|at| COMMANDS.get(at))
}

/// Where the command of this name, in any case, stands in [`COMMANDS`].
pub fn position(name: &[u8]) -> Option<usize> {
    let key = key(name)?;
    let at = usize::from(*SLOTS.get(slot(key, FACTOR))?);
    let found = NAMES.get(at)?;
    (found.len() == name.len() && found.has_key(key)).then_some(at)
}

/// The same for all spellings of a name. Eight letters tell them apart.
#[inline]
const fn slot(key: u128, factor: u64) -> usize {
    // The casts drop what is not looked at; the result is below 256.
    let letters = ((key | BLANKS) >> 64) as u64;
    (letters.wrapping_mul(factor) >> 56) as usize
}

const fn factor() -> u64 {
    let mut factor = 0x9E37_79B9_7F4A_7C15;
    while !tells_apart(factor) {
        factor += 2;
    }
    factor
}

const fn tells_apart(factor: u64) -> bool {
    let (mut low, mut high, mut specs) = (0_u128, 0_u128, COMMANDS);
    while let Some((spec, others)) = specs.split_first() {
        let slot = slot(key_of(spec), factor);
        let taken = if slot < 128 { &mut low } else { &mut high };
        let bit = 1 << (slot % 128);
        if *taken & bit != 0 {
            return false;
        }
        *taken |= bit;
        specs = others;
    }
    true
}

const fn key_of(spec: &Spec) -> u128 {
    key(spec.name.as_bytes()).expect("names have at most 16 bytes")
}

const fn slots() -> [u8; 256] {
    let mut slots = [u8::MAX; 256]; // no command
    let (mut at, mut specs) = (0, COMMANDS);
    while let Some((spec, others)) = specs.split_first() {
        if let Some((place, _)) = slots.split_at_mut(slot(key_of(spec), FACTOR)).1.split_first_mut()
        {
            *place = at;
        }
        (at, specs) = (at + 1, others);
    }
    slots
}

const fn names() -> [Letters; COMMANDS.len()] {
    let mut names = [Letters::new(""); COMMANDS.len()];
    let mut specs = COMMANDS;
    let mut rest = names.as_mut_slice();
    while let (Some((spec, other_specs)), Some((first, others))) =
        (specs.split_first(), rest.split_first_mut())
    {
        *first = Letters::new(spec.name);
        (specs, rest) = (other_specs, others);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_sorted(specs: &[Spec]) {
        assert!(
            specs.is_sorted_by(|a, b| a.name < b.name),
            "subcommands are found by binary search, and COMMAND lists names in order"
        );
        specs.iter().for_each(|spec| assert_sorted(spec.subcommands));
    }

    #[test]
    fn names_are_sorted_and_found_in_any_case() {
        assert_sorted(COMMANDS);
        for spec in COMMANDS {
            assert_eq!(find(spec.name.to_lowercase().as_bytes()).unwrap().name, spec.name);
        }
        assert!(find(b"").is_none());
        assert!(find(b"EAPPENDX").is_none());
        assert!(find(b"PING\0").is_none());
        assert!(find(&[b'x'; 16]).is_none());
        assert!(find(&[b'x'; 17]).is_none());
    }

    #[test]
    fn every_example_is_understood() {
        use crate::command::test_support::parsed_any;
        let mut count = 0;
        for spec in COMMANDS {
            for example in spec.examples {
                assert_eq!(parsed_any(example).spec().name, spec.name, "{example}");
                count += 1;
            }
        }
        assert!(count > 30, "{count}");
    }

    #[test]
    fn appends_and_reads_may_be_repeated_and_what_changes_a_connection_may_not() {
        let may_be = |name: &str| find(name.as_bytes()).unwrap().may_be_repeated();
        assert!(["ESVER", "EAPPEND", "EREAD", "PING", "INFO"].into_iter().all(may_be));
        assert!(!["ESUB", "EACK", "CLIENT", "EXEC", "SUBSCRIBE", "CONFIG"].into_iter().any(may_be));
    }

    #[test]
    fn every_command_is_documented() {
        for spec in COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
            assert!(spec.summary.ends_with('.'), "{}", spec.name);
            assert!(!spec.group.is_empty() && !spec.since.is_empty(), "{}", spec.name);
        }
    }
}
