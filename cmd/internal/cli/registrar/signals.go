package registrar

import (
	"os"
	"os/signal"
	"slices"
)

// notify relays the given signals in order, until stop is called. Forwarding can be slow, so
// notify drops a signal if the same one is still waiting, as the kernel does. It keeps all requests
// to stop, because their number matters.
func notify(p stopPolicy, signals ...os.Signal) (relayed <-chan os.Signal, stop func()) {
	in, out, done := make(chan os.Signal, 16), make(chan os.Signal), make(chan struct{})
	signal.Notify(in, signals...)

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
				if p.isRequest(s) || !slices.Contains(waiting, s) {
					waiting = append(waiting, s)
				}
			case receiver <- first:
				waiting = waiting[1:]
			case <-done:
				return
			}
		}
	}()

	return out, func() {
		signal.Stop(in)
		close(done)
	}
}
