// Package runtimetune fits Go's runtime to a member's load. It has two modes:
//
//	         processors   garbage before a collection
//	busy     all          64 MiB
//	light    one          16 MiB, or an eighth of the live heap
//
// A request passes through half a dozen goroutines. With idle processors, each hand-over wakes a thread that finds nothing to do, and
// those wake-ups cost more than the request. With one processor the request runs on one thread. Blocking system calls, such as the
// log's sync, still get threads of their own.
//
// On one processor a short request waits behind a long one, for up to Go's time slice of 10 ms. DNS answers must not, so the light
// mode keeps a second processor for a minute after each (Governor.Urgent).
//
// The governor looks at the load at each raft tick, so it causes no wake-up itself. One loaded tick makes the mode busy, and two calm
// seconds make it light again. A burst therefore has a single processor for up to two ticks. A member that falls idle returns its
// garbage to the system.
//
// The head-room for garbage is a size, not Go's multiple of the live heap. With little live data a multiple means a collection every
// few milliseconds, and with gigabytes of it gigabytes of garbage.
//
// While clients hold much of the memory budget, a soft memory limit keeps garbage down (Governor.Squeeze).
//
// The settings belong to the process, so only a main package makes a Governor. GOMAXPROCS and GOGC in the environment each switch their
// half off. Outside Linux the mode is always busy.
package runtimetune
