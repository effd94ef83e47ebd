// Package chaos runs a three-member cluster of the real binary, injects faults, and checks every
// response that clients received against the guarantees of a coordination store.
//
// The package contains only tests. Three of them have long variants:
//
//   - TestKills (make kills KILLS=200 SEED=n) kills some or all members with SIGKILL. Half of the
//     kills interrupt a member's startup, and half happen while it serves. A supervisor restarts
//     the members immediately and does no other repair.
//   - TestStorm (make chaos TIME=10m SEED=n) injects every kind of fault in turn: kills, SIGSTOP,
//     partitions of all shapes, packet loss, delay, reordering and duplication, slow links, clock
//     offsets, a full disk, rolling restarts, leadership transfers and member replacement. No
//     process is terminated in the first two fifths of the run. During that phase, the test checks
//     that memory use and the numbers of goroutines and descriptors do not grow.
//   - TestRegistryUnderFaults (make discovery-chaos TIME=10m) runs agents with 2,000 instances,
//     injects faults into agents and members, and queries DNS continuously. At the end it kills
//     half of the agents at once. Package platform extends this test to all APIs, links, access
//     control and restores.
//
// make test ALL=1 runs a short version of each. The flag -faults=REGEXP selects kinds of fault; for a
// soak test use -faults='cut|hear|slow|loss|stopped|hand over', which terminate no process. The
// flag -keep keeps the logs and data of a successful run.
//
// # The clients
//
// The load consists of a dozen etcd and SDK clients that contend for a few keys at a time; watchers
// that start at the first revision, on each member and on the whole cluster; leases with and
// without renewal; and a contended lock (recipes/lock). A writer of larger values grows the log to
// force checkpoints, and a compactor compacts the revisions that all watchers have received. After
// the run, the test checks that:
//
//   - all watchers received the same events, with each revision exactly once and in order;
//   - every response matches the state at its revision, acknowledged writes were applied, rejected
//     writes were not, and no write was applied twice;
//   - a request that started after another completed has the later revision, across all keys;
//   - each key is linearizable according to the checker porcupine, which sees only the responses
//     and treats a write with an unknown outcome as one that never completes;
//   - no lease expired earlier than its last renewal allowed, all abandoned leases expired, and
//     each lease's keys were deleted in one revision;
//   - lock holders never overlapped, fencing tokens increased, and writes made under the lock are
//     in token order;
//   - all members are healthy, have the same HashKV, and hold the keys that the watch events imply;
//   - no process exited unexpectedly or printed a stack trace.
//
// The longest intervals without an acknowledged write are measured on the clients' clock, across
// all clients and members. After each fault in TestStorm, all members must be ready within a few
// seconds, regardless of the fault's duration. Periods in which the test's own timers fired late by
// an election timeout are excluded, because the whole machine was stalled. The correctness checks
// still apply to those periods.
//
// A soak test divides the phase in which no process is terminated into thirds. Peak resource usage
// in the last third may exceed the peak in the middle third by at most a quarter, plus 64 MiB, 50
// goroutines or 25 descriptors.
// In addition, after the clients have stopped, each member may have at most 15 more goroutines and
// descriptors than before they started.
//
// # The sandbox
//
// TestStorm runs in a child process that is process 1 in new namespaces. No matter how that child
// exits, the kernel kills its children and removes its devices, mounts and namespaces. Each member
// has a network namespace with a TUN device, and the test forwards the packets (see cluster.Wire).
// This provides the features of tc's netem, separately for each direction, on kernels that lack
// netem. The sandbox requires root, or user namespaces and a world-accessible /dev/net/tun.
// If these are missing, make chaos reports the missing prerequisite, and make test ALL=1 skips TestStorm.
//
// A time namespace gives each process its own monotonic and boot-time clocks. The wall clock cannot
// be changed for a single process: it has no namespace, and a static binary makes no library call
// that could be intercepted. The simulator (core/simtest) varies all clocks.
//
// SIGKILL does not lose data that was already written to the kernel. The simulator also covers the
// loss of unsynced data.
//
// # Seeds
//
// A seed determines the faults, their targets and their timing. It does not determine what the
// members are doing at that moment, so runs with the same seed may differ. After a failure, the
// test keeps the members' logs and data and prints their directory.
package chaos
