package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
)

// failoverClients is the process that runs a round's clients.
type failoverClients struct {
	in      io.Closer     // closing it stops the clients
	changed chan struct{} // signaled after each call
	exited  chan struct{}
	err     error // valid once exited is closed

	mu    sync.Mutex // guards calls
	calls []call
}

// startClients starts the clients of members, whose last one will fail. They are killed when ctx
// ends.
func (c *failoverComparison) startClients(
	ctx context.Context, members []*serverProcess, prefix string,
) (*failoverClients, error) {
	var endpoints []string
	for _, s := range members {
		endpoints = append(endpoints, s.addr)
	}
	cmd := exec.CommandContext(ctx, c.program, "-failover", prefix, "-endpoints", strings.Join(endpoints, ","),
		"-period", c.period.String(), "-timeout", c.timeout.String())
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, ownGroup()
	in, out, err := startPiped(cmd)
	if err != nil {
		return nil, err
	}

	clients := &failoverClients{in: in, changed: make(chan struct{}, 1), exited: make(chan struct{})}
	go func() {
		defer close(clients.exited)
		err := clients.read(out)
		in.Close()
		clients.err = errors.Join(err, cmd.Wait(), ctx.Err())
	}()
	return clients, nil
}

// read records the calls until the end of the process's output.
func (f *failoverClients) read(out io.Reader) error {
	for lines := json.NewDecoder(out); lines.More(); {
		var c call
		if err := lines.Decode(&c); err != nil {
			return fmt.Errorf("read the clients' output: %w", err)
		}
		f.mu.Lock()
		f.calls = append(f.calls, c)
		f.mu.Unlock()

		select {
		case f.changed <- struct{}{}:
		default:
		}
	}
	return nil
}

// await waits until the calls so far satisfy done.
func (f *failoverClients) await(done func([]call) bool) error {
	for {
		f.mu.Lock()
		calls := f.calls
		f.mu.Unlock()
		if done(calls) {
			return nil
		}

		select {
		case <-f.changed:
		case <-f.exited:
			return errors.Join(errors.New("the clients' process exited"), f.err)
		}
	}
}

// stop lets each client finish its call, and returns all calls.
func (f *failoverClients) stop() ([]call, error) {
	f.in.Close()
	<-f.exited
	return f.calls, f.err
}
