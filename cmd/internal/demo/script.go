package demo

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// scriptPause separates the script's events, so that the total includes failures that come late.
const scriptPause = time.Second

const startingText = "Starting three members, four hosts and a client..."

// play takes each action once, and prints what it measured.
func play(ctx context.Context, w io.Writer) error {
	began := time.Now()
	fmt.Fprintln(w, startingText)

	return withSite(ctx, func(s *site) error {
		fmt.Fprintf(w, "Ready after %.1f s. Console: %s\n", time.Since(began).Seconds(), s.contact(nil).consoleURL())
		fmt.Fprintf(w, "%s\n\n", describeClient())

		for _, disturbance := range disturbances {
			for _, a := range []action{disturbance, repair} {
				if err := s.playAction(ctx, w, a); err != nil {
					return err
				}
			}
		}

		fmt.Fprintln(w)
		for _, h := range s.hosts {
			printTally(w, h.name, s.client.tally(h.addr))
		}
		printTally(w, "all", s.client.tally(anyAddr))
		return nil
	})
}

func (s *site) playAction(ctx context.Context, w io.Writer, a action) error {
	if !retry.Sleep(ctx, scriptPause) {
		return context.Cause(ctx)
	}
	if err := a.do(s, ctx); err != nil {
		return fmt.Errorf("%s: %w", a.label, err)
	}
	if err := s.await(ctx, fmt.Sprintf("the outcome of %q", a.label), s.timeline.settled); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w, s.timeline.last(1)[0])
	return err
}

func describeClient() string {
	return fmt.Sprintf("A client sends %d requests a second. It asks DNS each time, and never retries.", requestRate)
}

func printTally(w io.Writer, name string, t tally) {
	fmt.Fprintf(w, "%-3s %5d requests, %d failed\n", name, t.total(), t.failed)
}
