package ctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/termescape"
)

// A watchSet runs the watches of the interactive mode.
type watchSet struct {
	show    *watchPrinter
	fail    context.CancelCauseFunc
	watches []*watch
	running sync.WaitGroup
}

func (s *watchSet) add(ctx context.Context, w *watch) {
	s.watches = append(s.watches, w)
	s.running.Go(func() {
		if err := w.run(ctx, s.show); err != nil {
			s.fail(err)
		}
	})
}

// watchInteractively reads watch commands from standard input. As in etcdctl, the end of the input
// is an error.
func (v *invocation) watchInteractively(ctx context.Context, show *watchPrinter) error {
	show.interactive = true
	ctx, cancel := context.WithCancelCause(ctx)
	s := &watchSet{show: show, fail: cancel}
	defer s.running.Wait()
	defer cancel(nil)

	lines := make(chan string)
	ended := make(chan error, 1)
	// Reading the input cannot be interrupted, so this goroutine may run until the process exits.
	go func() {
		in := bufio.NewReader(v.in)
		for {
			line, err := in.ReadString('\n')
			if err != nil {
				ended <- err
				return
			}
			select {
			case lines <- strings.TrimSuffix(line, "\n"):
			case <-ctx.Done():
				return
			}
		}
	}()
	for {
		select {
		case line := <-lines:
			if err := v.watchLine(ctx, s, line); err != nil {
				return err
			}
		case err := <-ended:
			f := &failure{code: exitInput, text: fmt.Sprintf("error reading watch request line: %v", err), cause: err}
			if errors.Is(err, io.EOF) {
				f.hint = "closing standard input ends all watches; keep it open while watching"
			}
			return f
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// watchLine executes one line of input.
func (v *invocation) watchLine(ctx context.Context, s *watchSet, line string) error {
	words, err := splitWords(line)
	if err != nil {
		return err
	}
	if len(words) == 0 {
		termescape.Fprintf(v.err, "Invalid command: %s (watch and progress supported)\n", line)
		return nil
	}
	key, end := watchRange()
	switch {
	case words[0] == "progress":
		for _, w := range s.watches {
			w.requestProgress()
		}
		return nil
	case words[0] != "watch":
		termescape.Fprintf(v.err, "Invalid command %s (only support watch)\n", line)
		return nil
	case len(words) < 2 && key == "":
		termescape.Fprintf(v.err, "Invalid command %s (command type or key is not provided)\n", line)
		return nil
	}
	var o watchFlags
	f := pflag.NewFlagSet("watch", pflag.ContinueOnError)
	f.SetOutput(io.Discard)
	o.register(f)
	if err := f.Parse(words[1:]); err != nil {
		return badArgs("%v", err)
	}
	w, err := o.watch(f.Args(), f.ArgsLenAtDash(), key, end)
	if err != nil {
		return err
	}
	s.add(ctx, w)
	return nil
}
