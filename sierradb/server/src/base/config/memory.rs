//! The memory limit of this process, and the share of it that each cache gets by default.

use std::path::{Component, Path};

use sierradb::limits::DEFAULT_STREAM_CACHE_BYTES;

use crate::base::config::keys::MEMORY_LIMIT_MIN_BYTES;
use crate::base::config::load::LoadedSettings;
use crate::base::config::value::{Origin, Setting, Value};
use crate::base::limits::OUTPUT_MIN_BYTES;
use crate::base::process_usage::unescape_mount_path;

const LIMIT_KEY: &str = "memory.limit_bytes";

/// The memory limit at which the settings have their listed defaults. With a lower limit, they shrink in proportion.
///
/// With the stream cache, the defaults add up to 48 % of this limit, and to a smaller share of a higher one. That leaves
/// memory for the indexes of unsealed segments, requests in flight and the allocator.
const FULL_DEFAULTS_BYTES: u64 = 2 << 30;

const STREAM_CACHE_KEY: &str = "cache.stream_bytes";

/// Returns the settings whose defaults scale with the memory limit, each with its least default under `limit`.
fn cache_minimums(limit: u64) -> [(&'static str, u64); 4] {
    [
        ("cache.capacity_bytes", limit / 16),
        ("cache.filter_bytes", limit / 8),
        ("cache.head_bytes", limit / 32),
        ("network.output_max_bytes", OUTPUT_MIN_BYTES),
    ]
}

/// Scales the default cache sizes to fit `memory.limit_bytes`, or the `detected` memory if that setting is unset.
/// Explicitly configured sizes are not changed.
pub(super) fn scale_caches(loaded: &mut LoadedSettings, detected: Option<u64>) {
    if let Some(bytes) = detected {
        let value = Value::Number(bytes.max(MEMORY_LIMIT_MIN_BYTES));
        loaded.settings.entry(LIMIT_KEY).or_insert(Setting { value, origin: Origin::Default });
    }
    let limit = numeric_setting(loaded, LIMIT_KEY);
    let default = limit.map_or(DEFAULT_STREAM_CACHE_BYTES, |limit| limit / 8);
    let default = Setting { value: Value::Number(default), origin: Origin::Default };
    loaded.settings.entry(STREAM_CACHE_KEY).or_insert(default);
    let Some(limit) = limit else { return };
    let mut total = numeric_setting(loaded, STREAM_CACHE_KEY).unwrap_or(0);
    for (name, least) in cache_minimums(limit) {
        if let Some(Setting { value: Value::Number(bytes), origin }) = loaded.settings.get_mut(name)
        {
            if *origin == Origin::Default {
                *bytes = (*bytes * limit.min(FULL_DEFAULTS_BYTES) / FULL_DEFAULTS_BYTES).max(least);
            }
            total = total.saturating_add(*bytes);
        }
    }
    if total > limit {
        loaded.warnings.push(format!(
            "the cache.* settings and network.output_max_bytes add up to {total} bytes, but this process may use only {limit} \
             ({LIMIT_KEY}); lower them, or remove them so that they follow the limit"
        ));
    }
}

fn numeric_setting(loaded: &LoadedSettings, name: &str) -> Option<u64> {
    let Value::Number(number) = loaded.settings.get(name)?.value else { return None };
    Some(number)
}

/// Returns the memory that this process may use: the minimum of the machine's total memory and the process's cgroup
/// limits. `read` returns the text of a file.
pub(super) fn detect_limit(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let text = |path: &str| read(Path::new(path)).unwrap_or_default();
    let machine = parse_labelled_number(&text("/proc/meminfo"), "MemTotal:")
        .map(|kib| kib.saturating_mul(1024));
    let (groups, mounts) = (text("/proc/self/cgroup"), text("/proc/self/mountinfo"));
    let limits = mounts.lines().enumerate().filter_map(|(nth, mount)| {
        // A later mount at or below the same directory shows the files of another cgroup.
        let own = mount_point(mount)?;
        let later = || mounts.lines().skip(nth + 1).filter_map(mount_point);
        let is_hidden = |file: &Path| {
            later().any(|it| Path::new(&it).starts_with(&own) && file.starts_with(&it))
        };
        cgroup_limit(mount, &groups, &|file| read(file).filter(|_| !is_hidden(file)))
    });
    limits.chain(machine).min()
}

fn mount_point(mount: &str) -> Option<String> {
    mount.split(' ').nth(4).map(unescape_mount_path)
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors under one mount. `mount` is a line of
/// `/proc/self/mountinfo`. Returns `None` unless that mount is a cgroup hierarchy with a memory limit.
fn cgroup_limit(mount: &str, groups: &str, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let (place, kind) = mount.split_once(" - ")?;
    let (mut place, mut kind) = (place.split(' ').skip(3), kind.split(' '));
    let (root, mount_point) =
        (unescape_mount_path(place.next()?), unescape_mount_path(place.next()?));
    let mount_point = Path::new(&mount_point);
    let is_v2 = match (kind.next()?, kind.nth(1)?) {
        ("cgroup2", _) => true,
        ("cgroup", options) if has_memory(options) => false,
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        (if is_v2 { controllers.is_empty() } else { has_memory(controllers) }).then_some(path)
    })?;
    // Strip the mount's root from the cgroup path. In a container, the path may start at the host's root, although only
    // the container's own subtree is mounted.
    let is_parent = |part: Component<'_>| part == Component::ParentDir;
    let own = match Path::new(group).strip_prefix(&root) {
        Ok(below) if !below.components().any(is_parent) => mount_point.join(below),
        // In a cgroup namespace, a root such as `/../..` is an ancestor.
        Err(_) if Path::new(&root).components().skip(1).all(is_parent) => mount_point.to_owned(),
        Ok(_) | Err(_) => return None,
    };
    // With cgroup v1, `memory.stat` also reflects the limits of parent cgroups that a container cannot see.
    let files = match is_v2 {
        true => [("memory.max", ""), ("memory.high", "")],
        false => [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")],
    };
    let dirs = own.ancestors().take_while(|dir| dir.starts_with(mount_point));
    let limits = dirs.flat_map(|dir| {
        files.map(|(file, name)| parse_labelled_number(&read(&dir.join(file))?, name))
    });
    limits.flatten().min()
}

/// Parses the number on the line that starts with `name`. Returns `None` if the value is not a number, such as the
/// cgroup value `max`.
fn parse_labelled_number(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::{Config, ConfigFile, MachineInfo, Sources, check, load};

    const V2: &str = "30 24 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn detected(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let proc = [
            ("/proc/meminfo", "MemTotal:    8000 kB\nMemFree: 1 kB\n"),
            ("/proc/self/cgroup", groups),
            ("/proc/self/mountinfo", mounts),
        ];
        let all = || proc.iter().chain(files);
        detect_limit(&|path| all().find(|it| Path::new(it.0) == path).map(|it| it.1.to_owned()))
    }

    #[test]
    fn the_lowest_limit_of_a_v2_cgroup_and_its_parents_is_used() {
        let service = "0::/system.slice/db.service\n";
        let own = ("/sys/fs/cgroup/system.slice/db.service/memory.max", "max\n");
        assert_eq!(detected(service, V2, &[own]), Some(8_192_000));
        let parent = ("/sys/fs/cgroup/system.slice/memory.max", "5000\n");
        assert_eq!(detected(service, V2, &[own, parent]), Some(5_000));
        let high = ("/sys/fs/cgroup/system.slice/db.service/memory.high", "4000\n");
        assert_eq!(detected(service, V2, &[own, parent, high]), Some(4_000));
        assert_eq!(detected("0::/\n", V2, &[("/sys/fs/cgroup/memory.max", "3000\n")]), Some(3_000));
        assert_eq!(detect_limit(&|_| None), None);
    }

    #[test]
    fn memory_limit_is_detected_inside_a_cgroup_v1_container() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/ab\n0::/\n";
        let mounts = "40 36 0:36 /docker/ab /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let file = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(detected(groups, mounts, &[(file, "6000\n")]), Some(6_000));
        let none = (file, "9223372036854771712\n");
        assert_eq!(detected(groups, mounts, &[none]), Some(8_192_000));
        let stat = ("/sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 7000\n");
        assert_eq!(detected(groups, mounts, &[none, stat]), Some(7_000));
    }

    #[test]
    fn the_limit_of_another_mounted_cgroup_is_ignored() {
        let files = [("/sys/fs/cgroup/db/memory.max", "5000\n"), ("/mnt/memory.max", "1000\n")];
        let with = |mount| {
            detected("0::/db\n", &format!("{V2}31 24 0:26 {mount} rw - cgroup2 none rw\n"), &files)
        };
        for mount in ["/other /mnt", "/db2 /mnt", "/db/child /mnt", "/../other /mnt"] {
            assert_eq!(with(mount), Some(5_000), "{mount}");
        }
        assert_eq!(with("/.. /mnt"), Some(1_000), "an ancestor counts");
        assert_eq!(with("/other /sys/fs/cgroup/db"), Some(8_192_000), "the own cgroup is hidden");
        let namespace = [("/sys/fs/cgroup/memory.max", "1000\n")];
        assert_eq!(detected("0::/../db\n", V2, &namespace), Some(8_192_000));
    }

    #[test]
    fn escaped_characters_in_mountinfo_are_decoded() {
        let groups = "0::/machine.slice/db\\x2d1.scope/a b\n";
        let mounts =
            r"30 24 0:26 /machine.slice/db\134x2d1.scope /my\040groups rw - cgroup2 none rw";
        assert_eq!(detected(groups, mounts, &[("/my groups/a b/memory.max", "900\n")]), Some(900));
        assert_eq!(unescape_mount_path(r"\134040\011\012\9\"), "\\040\t\n\\9\\");
    }

    fn configured(text: &str, memory_mib: u64) -> Config {
        let file =
            Some(ConfigFile { name: "t.toml".to_owned(), text: format!("dir = 'd'\n{text}") });
        let machine =
            MachineInfo { memory_bytes: Some(memory_mib << 20), ..MachineInfo::default() };
        check(load(&Sources { file, ..Sources::default() }).unwrap(), &machine).unwrap()
    }

    fn caches_mib(config: &Config) -> [u64; 4] {
        let (blocks, output) =
            (config.database.cache_capacity_bytes, config.network.output_max_bytes);
        [blocks, config.filter_bytes, config.head_bytes, output as u64].map(|bytes| bytes >> 20)
    }

    #[test]
    fn cache_sizes_scale_with_the_memory_limit_unless_set_explicitly() {
        assert_eq!(caches_mib(&configured("", 2 << 10)), [256, 256, 96, 128]);
        assert_eq!(caches_mib(&configured("", 64 << 10)), [4 << 10, 8 << 10, 2 << 10, 128]);
        assert_eq!(configured("cache.filter_bytes = 5", 64 << 10).filter_bytes, 5);
        assert_eq!(caches_mib(&configured("", 256)), [32, 32, 12, 32]);
        assert_eq!(
            caches_mib(&configured("memory.limit_bytes = 1073741824", 256)),
            [128, 128, 48, 64]
        );
        let streams = |text, memory_mib| configured(text, memory_mib).stream_bytes >> 20;
        assert_eq!([256, 8 << 10, 1 << 20].map(|it| streams("", it)), [32, 1 << 10, 128 << 10]);
        assert_eq!(streams("cache.stream_bytes = 0", 256), 0);
        assert_eq!(configured("", 1).warnings, [""; 0]);
        let chosen = configured("cache.capacity_bytes = 268435456", 256);
        assert_eq!(caches_mib(&chosen), [256, 32, 12, 32]);
        assert!(chosen.warnings[0].contains("may use only 268435456"), "{:?}", chosen.warnings);
    }

    #[test]
    fn default_cache_sizes_take_at_most_half_of_512_mib_or_more() {
        for memory_mib in (8..24).flat_map(|shift| [2 << shift, 3 << shift]) {
            let config = configured("", memory_mib);
            let total_mib = caches_mib(&config).iter().sum::<u64>() + (config.stream_bytes >> 20);
            assert!(2 * total_mib <= memory_mib, "{total_mib} of {memory_mib} MiB");
        }
    }
}
