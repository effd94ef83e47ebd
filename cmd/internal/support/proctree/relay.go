package proctree

import (
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

// ReactionTime is how long after a forwarded signal the command's exit is attributed to it.
const ReactionTime = time.Second

// hangUpMargin is how far apart a terminal's closing and the SIGHUP that reports it may be.
const hangUpMargin = time.Second

// A Relay receives the signals of a process that runs a command.
type Relay struct {
	// C delivers the signals in order.
	C <-chan os.Signal
	// Nohup is set if this process was started with SIGHUP ignored. C still delivers that signal,
	// because a user may send it to ask for a reload, unless it comes from the end of the session.
	Nohup bool

	in, hangUps chan os.Signal // differ only while dropHangUp runs
	done        chan struct{}
}

// NewRelay catches SIGHUP, SIGUSR1, SIGUSR2 and the given signals, until Stop is called. Forwarding
// can be slow, so a signal is dropped if the same one is still waiting, as in the kernel, unless
// counts is set and returns true for it.
func NewRelay(counts func(os.Signal) bool, signals ...os.Signal) *Relay {
	r := &Relay{Nohup: signal.Ignored(syscall.SIGHUP), in: make(chan os.Signal, 16), done: make(chan struct{})}
	r.hangUps = r.in
	if r.Nohup && HasTerminal() {
		r.hangUps = make(chan os.Signal, 1)
		go r.dropHangUp()
	}
	signal.Notify(r.hangUps, syscall.SIGHUP)
	for _, s := range slices.Concat(userSignals(), signals) {
		signal.Notify(r.in, s)
	}
	r.C = coalesce(r.in, counts, r.done)
	return r
}

// Stop restores the handling of the signals.
func (r *Relay) Stop() {
	signal.Stop(r.in)
	signal.Stop(r.hangUps)
	close(r.done)
}

// Spawn calls start, which starts a process. Under nohup, that process inherits that SIGHUP is
// ignored, which it would not while the signal is caught. The relay may be nil.
func (r *Relay) Spawn(start func()) {
	if r != nil && r.Nohup {
		signal.Ignore(syscall.SIGHUP)
		defer signal.Notify(r.hangUps, syscall.SIGHUP)
	}
	start()
}

// dropHangUp passes SIGHUP on, unless the terminal closes at about the same time. A shell sends it to
// its jobs then, and it would end a command that resets ignored signals, as Node.js does.
func (r *Relay) dropHangUp() {
	var closed time.Time // when that was noticed
	for checks := time.Tick(hangUpMargin / 2); ; {
		var received os.Signal
		select {
		case <-r.done:
			return
		case <-checks:
		case received = <-r.hangUps:
			if closed.IsZero() {
				time.Sleep(hangUpMargin) // a shell signals its jobs before it exits
			}
		}

		if closed.IsZero() && !HasTerminal() {
			closed, checks = time.Now(), nil
		}
		if received != nil && (closed.IsZero() || time.Since(closed) > hangUpMargin) {
			select {
			case r.in <- received:
			case <-r.done:
			}
		}
	}
}

// HasTerminal reports whether this process has a terminal that is still open.
func HasTerminal() bool {
	tty, err := os.Open("/dev/tty")
	return err == nil && tty.Close() == nil
}

// coalesce queues the signals from in until done is closed. See NewRelay for counts.
func coalesce(in <-chan os.Signal, counts func(os.Signal) bool, done <-chan struct{}) <-chan os.Signal {
	out := make(chan os.Signal)
	go func() {
		var waiting []os.Signal
		for {
			var (
				receiver chan<- os.Signal
				first    os.Signal
			)
			if len(waiting) > 0 {
				receiver, first = out, waiting[0]
			}

			select {
			case s := <-in:
				if !slices.Contains(waiting, s) || (counts != nil && counts(s)) {
					waiting = append(waiting, s)
				}
			case receiver <- first:
				waiting = waiting[1:]
			case <-done:
				return
			}
		}
	}()
	return out
}
