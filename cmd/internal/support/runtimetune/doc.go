// Package runtimetune adapts the Go runtime's settings to a member's load. It has two modes:
//
//	         processors   garbage before a collection
//	busy     all          64 MiB, and down to 20 MiB at the start of a load
//	light    one          16 MiB, and up to 64 MiB for a larger heap
//
// A request passes through about six goroutines. With idle processors, each handoff wakes a thread
// that finds no work, and those wake-ups cost more than the request. With one processor, the
// request runs on one thread. Blocking system calls, such as syncing the write-ahead log, still get
// their own threads.
//
// On one processor, a short request can wait behind a long one for up to Go's 10 ms time slice.
// That is too long for DNS, so a member that has answered DNS within a minute (Governor.Urgent)
// takes a second processor while long work runs. The member announces such work
// (Governor.ExpectLongWork), and any other shows in the CPU time of the next tick.
//
// The governor samples the load on each raft tick, so it causes no wake-ups of its own. One tick
// under load switches to busy mode, and two seconds without load switch back. A burst therefore
// runs on one processor for up to two ticks. When a member becomes idle, it returns free memory to
// the operating system.
//
// The headroom, which is the garbage allowed before a collection, is a fixed size rather than Go's
// multiple of the live heap. A multiple would cause a collection every few milliseconds with a
// small heap, and gigabytes of garbage with a large one. A collection need not trace the store, but
// it does trace the registry and the connections. A heap is therefore large if its objects with
// pointers exceed 32 MiB. Its headroom is twice their size, or two thirds of the unused memory if that
// is less.
//
// While clients hold much of the memory budget, a soft memory limit reduces garbage
// (Governor.Squeeze). A small heap always has that limit, because GOGC lags behind a burst. At other
// times, the limit is the process's memory.
//
// Other settings were measured and rejected. A timer slack of 0.5 ms makes a lone put 21 % cheaper,
// but can delay a read by a millisecond. For a store alone, huge pages save 6 to 9 %, which is near
// the noise, and grow the heap in steps of 2 MiB. Under load, 16 MiB of headroom costs at least 20 %
// more CPU time. Neither 160 MiB nor profile-guided optimization gains anything. With 3,000 hosts
// at a quarter of a core, early collections, huge pages and sparing requests the collector's work
// together save 6 % of the CPU time, and shorten a failover from 5 s to 3 s.
//
// The settings are process-wide, so only a main package should create a Governor. Setting
// GOMAXPROCS or GOGC in the environment disables the corresponding adjustment. On systems other
// than Linux, the mode is always busy.
package runtimetune
