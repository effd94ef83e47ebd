// Package probe, which may change in any release, runs health checks, and turns their individual
// results into a stable status.
//
// # Types
//
//   - Prober makes one attempt of an http, tcp, udp, grpc or exec check.
//   - Tracker turns results into a status, using the Rise and Fall thresholds. It does no I/O.
//   - Runner schedules checks and delays the recovery of flapping ones. Set selects the checks,
//     Report updates a ttl check, and States returns the states of all checks.
//
// # Behaviour
//
// A check starts critical unless Check.Initial says otherwise. Its first good result counts at
// once, so a service gets traffic as soon as it responds. After that, Rise good results or Fall bad
// ones in a row change the status. Output is cut at 4 KiB. Probes ignore the proxies in the
// environment. On Linux, the application does not see the connections of a tcp check without TLS.
//
// The first probe comes at a random moment within a second, and the second within one interval,
// which spreads checks that start together. Later probes keep the interval exactly. Time spent
// waiting because of the Config.Parallel limit doesn't count towards the timeout.
//
// # Early detection
//
// An http, tcp or grpc check gets extra probes when its application stops listening, unless
// Config.NoEarlyDetection exempts it. A healthy application gets none.
//
//   - On Linux, the Runner asks the kernel once a second whether a local target has a listener. It
//     probes at once when the listener vanishes or returns. For a listener in another network
//     namespace, the next scheduled probe finds the refusal.
//   - Unless Check.Fall is above its default, refused connections make the check critical in quick
//     succession. This failure is provisional (see State) until the scheduled probes confirm it.
//     Until then it does not count as flapping, and one good result ends it.
//   - Unless Check.Rise is above its default, the recovery from a confirmed failure is as quick.
//     Higher thresholds count only scheduled probes. With Check.Consul, both defaults are 1.
//   - A check that is critical after a refusal is probed with a backoff that grows to its interval.
//
// Timeouts and bad responses count only at the check's interval. Unless Check.Fall is above its
// default or Check.Consul is set, the first timeout sets State.TimedOut, also for udp and exec
// checks.
//
// # Concurrency
//
// A Runner is safe for concurrent use. Each check has one goroutine, which Set starts and Set or
// Close awaits. The checks share the goroutines that watch listeners. At most Config.Parallel
// ordinary checks probe at once, and confined checks have a separate limit of the same size. The
// checks' goroutines call OnChange, which must not block or call Set, Report or Close.
//
// # Validation
//
// Set rejects an invalid check before it changes anything. The caller decides who may define a
// check, and marks untrusted ones as Confined, and those from the network also as Remote. Container
// and alias checks need a Config.Probe that implements them, such as the registrar's.
package probe
