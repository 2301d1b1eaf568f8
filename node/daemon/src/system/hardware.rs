//! Detects node labels for the machine's CPU, memory and accelerators, as listed in `docs/operations/pools.md`.
//! Anything that can't be read gets no label.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use snakepit_config::NodeSettings;
use tokio::process::Command;

/// The timeout for an external program.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(2);
/// The command that lists NVIDIA devices, with their name and memory in MiB.
const NVIDIA_SMI: &str = "nvidia-smi";
const NVIDIA_SMI_ARGUMENTS: &[&str] = &[
    "--query-gpu=name,memory.total",
    "--format=csv,noheader,nounits",
];
/// Where AMD's driver lists CPUs and GPUs.
const AMD_NODES: &str = "/sys/class/kfd/kfd/topology/nodes";
/// The cgroup mount point.
const CGROUPS: &str = "/sys/fs/cgroup";
/// The maximum length of a label's value.
const VALUE_BYTES_MAX: usize = 256;

type Labels = BTreeMap<String, String>;

/// This node's labels: the detected ones, unless `node.detect_hardware` is off, overridden by the configured ones.
pub(crate) async fn labels(settings: &NodeSettings) -> Labels {
    let mut labels = Labels::new();
    if settings.detect_hardware {
        labels = detect().await;
    }
    labels.extend(settings.labels.clone());
    labels
}

async fn detect() -> Labels {
    let mut labels = cpu_labels();
    if let Some(bytes) = memory_bytes() {
        labels.insert("memory.gib".into(), nearest_gib(bytes).to_string());
    }
    labels.insert("os".into(), std::env::consts::OS.into());
    let devices = command_output(NVIDIA_SMI, NVIDIA_SMI_ARGUMENTS).await;
    let cuda = cuda_labels(&devices.unwrap_or_default());
    let rocm = count_rocm_devices(amd_properties().iter().map(String::as_str));
    let accelerator = match (cuda.is_empty(), rocm) {
        (false, _) => "cuda",
        (true, 1..) => "rocm",
        (true, 0) => "none",
    };
    labels.insert("accelerator".into(), accelerator.into());
    labels.extend(cuda);
    if rocm > 0 {
        labels.insert("rocm.devices".into(), rocm.to_string());
    }
    labels
}

fn cpu_labels() -> Labels {
    let mut labels = Labels::new();
    labels.insert("cpu.arch".into(), std::env::consts::ARCH.into());
    if let Ok(cores) = std::thread::available_parallelism() {
        labels.insert("cpu.cores".into(), cores.to_string());
    }
    for feature in cpu_features() {
        labels.insert(format!("cpu.{feature}"), "true".into());
    }
    labels
}

#[cfg(target_arch = "x86_64")]
fn cpu_features() -> Vec<&'static str> {
    let features = [
        ("avx2", std::is_x86_feature_detected!("avx2")),
        ("avx512", std::is_x86_feature_detected!("avx512f")),
    ];
    let supported_features = features.into_iter().filter(|(_, is_found)| *is_found);
    supported_features.map(|(name, _)| name).collect()
}

#[cfg(not(target_arch = "x86_64"))]
fn cpu_features() -> Vec<&'static str> {
    // Every 64-bit ARM CPU has NEON.
    let is_arm = cfg!(target_arch = "aarch64");
    is_arm.then_some("neon").into_iter().collect()
}

/// The memory available to this process.
fn memory_bytes() -> Option<u64> {
    let machine = total_memory_bytes(&std::fs::read_to_string("/proc/meminfo").ok()?)?;
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = cgroup_limit(Path::new(CGROUPS), &groups);
    Some(machine.min(limit.unwrap_or(u64::MAX)))
}

/// The lowest memory limit among the groups in `/proc/self/cgroup` and their ancestors, for cgroup v1 or v2. A
/// container may see its own group as the root.
fn cgroup_limit(mount: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let limits = Path::new(group).ancestors().filter_map(|group| {
            let path = mount.join(controllers).join(group).join(file);
            // Without a limit, the file contains `max` or a huge number.
            let limit = std::fs::read_to_string(path).ok()?;
            limit.trim().parse::<u64>().ok()
        });
        limits.min()
    });
    limits.min()
}

/// `MemTotal` from `/proc/meminfo`, in bytes.
fn total_memory_bytes(text: &str) -> Option<u64> {
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = value.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1 << 10)
}

/// Rounds to the nearest GiB, because the kernel reports slightly less than the installed memory.
fn nearest_gib(bytes: u64) -> u64 {
    (bytes + (1 << 29)) >> 30
}

/// Labels from the output of `nvidia-smi`: the device count, the first device's name, and the smallest device's memory.
fn cuda_labels(output: &str) -> Labels {
    let rows = output.lines().filter_map(|line| line.rsplit_once(','));
    let devices: Vec<(&str, Option<u64>)> = rows
        .map(|(name, mib)| (name.trim(), mib.trim().parse().ok()))
        .filter(|(name, _)| !name.is_empty())
        .collect();
    let mut labels = Labels::new();
    if let Some((name, _)) = devices.first() {
        let end = name.floor_char_boundary(VALUE_BYTES_MAX);
        labels.insert("cuda.devices".into(), devices.len().to_string());
        labels.insert("cuda.name".into(), name[..end].to_owned());
    }
    // Devices with unified memory report none of their own.
    if let Some(mib) = devices.iter().filter_map(|(_, mib)| *mib).min() {
        labels.insert("cuda.memory_mib".into(), mib.to_string());
    }
    labels
}

/// Counts AMD GPUs. The driver lists CPUs too, but those have no SIMD units.
fn count_rocm_devices<'a>(properties: impl Iterator<Item = &'a str>) -> usize {
    let simd_units = |text: &str| -> Option<u64> {
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix("simd_count "))?;
        value.trim().parse().ok()
    };
    properties
        .filter(|text| simd_units(text).is_some_and(|units| units > 0))
        .count()
}

fn amd_properties() -> Vec<String> {
    let nodes = std::fs::read_dir(AMD_NODES).into_iter().flatten().flatten();
    nodes
        .filter_map(|node| std::fs::read_to_string(node.path().join("properties")).ok())
        .collect()
}

/// Runs a program and returns its output, or `None` if it is missing, fails or times out.
async fn command_output(program: &str, arguments: &[&str]) -> Option<String> {
    let run = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    let problem = match tokio::time::timeout(PROGRAM_TIMEOUT, run).await {
        Ok(Ok(output)) if output.status.success() => {
            return Some(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Ok(Ok(output)) => output.status.to_string(),
        Ok(Err(_)) => return None,
        Err(_) => format!("no answer within {PROGRAM_TIMEOUT:?}"),
    };
    tracing::warn!(
        program,
        problem,
        "cannot detect accelerators; hint: write their labels under [node.labels]"
    );
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Labels {
        let owned = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        owned.collect()
    }

    #[test]
    fn nvidia_devices_are_described() {
        let two = "NVIDIA A100-SXM4-40GB, 40960\nNVIDIA A100-SXM4-80GB, 81920\n";
        let labels = map(&[
            ("cuda.devices", "2"),
            ("cuda.memory_mib", "40960"),
            ("cuda.name", "NVIDIA A100-SXM4-40GB"),
        ]);
        assert_eq!(cuda_labels(two), labels);
        let shared_memory = map(&[("cuda.devices", "1"), ("cuda.name", "NVIDIA GB10")]);
        assert_eq!(cuda_labels("NVIDIA GB10, [N/A]\n"), shared_memory);
        for none in ["", "No devices were found\n", "\n\n", ", 1\n"] {
            assert_eq!(cuda_labels(none), Labels::new(), "{none:?}");
        }
    }

    #[test]
    fn cpus_are_not_counted_as_amd_gpus() {
        let processor = "cpu_cores_count 64\nsimd_count 0\nmem_banks_count 1\n";
        let device = "cpu_cores_count 0\nsimd_count 416\nsimd_arrays_count 32\n";
        let properties = [processor, device, device, ""];
        assert_eq!(count_rocm_devices(properties.into_iter()), 2);
    }

    #[test]
    fn memory_is_rounded_to_gib() {
        let text = "MemTotal:       16303428 kB\nMemFree:         1219340 kB\n";
        assert_eq!(total_memory_bytes(text), Some(16_303_428 << 10));
        assert_eq!(nearest_gib(16_303_428 << 10), 16);
        assert_eq!(total_memory_bytes("MemFree: 1 kB\n"), None);
    }

    #[test]
    fn memory_limits_of_both_cgroup_versions_are_found() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("memory/memory.limit_in_bytes", "600\n"),
            ("memory/a/memory.limit_in_bytes", "9223372036854771712\n"),
            ("slice/memory.max", "400\n"),
            ("slice/unit/memory.max", "max\n"),
        ] {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, limit).unwrap();
        }
        for (groups, expected) in [
            ("5:cpu,cpuacct:/\n4:memory:/a\n0::/\n", Some(600)),
            ("4:memory:/kubepods/not-mounted\n", Some(600)),
            ("0::/slice/unit\n", Some(400)),
            ("0::/\n", None),
            ("", None),
        ] {
            assert_eq!(cgroup_limit(mount.path(), groups), expected, "{groups}");
        }
    }

    #[tokio::test]
    async fn labels_in_the_settings_override_detected_ones() {
        let mut settings = NodeSettings {
            labels: map(&[("cpu.arch", "mine"), ("rack", "7")]),
            ..NodeSettings::default()
        };
        let supported_features = labels(&settings).await;
        assert_eq!(
            (
                &*supported_features["cpu.arch"],
                &*supported_features["rack"]
            ),
            ("mine", "7")
        );
        assert_eq!(supported_features["os"], std::env::consts::OS);
        assert!(
            supported_features.contains_key("accelerator")
                && supported_features.contains_key("memory.gib")
        );
        settings.detect_hardware = false;
        assert_eq!(labels(&settings).await, settings.labels);
    }

    #[tokio::test]
    async fn programs_that_fail_have_no_output() {
        assert_eq!(command_output("sleep", &["60"]).await, None);
        assert_eq!(
            command_output("no-such-program-of-snakepit", &[]).await,
            None
        );
        assert_eq!(command_output("false", &[]).await, None);
        assert_eq!(command_output("echo", &["a"]).await.as_deref(), Some("a\n"));
    }
}
