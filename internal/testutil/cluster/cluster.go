package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

const (
	// startTimeout allows time for an election on a busy machine.
	startTimeout = 30 * time.Second
	// logLimit is the number of bytes of output kept for each member.
	logLimit = 64 << 10
)

// A Cluster is a set of member processes that are killed when the test ends. Its methods may be
// called concurrently for different members.
type Cluster struct {
	Members []Member

	tb testing.TB
	// Each member's command line has three parts: the command field, the member's own flags, and
	// the flags field.
	command, flags []string
	processes      []*program.Process // the latest process of each member
}

// Start runs n members with ServerCommand and waits until all of them serve.
func Start(tb testing.TB, n int, flags ...string) *Cluster {
	tb.Helper()
	c := &Cluster{tb: tb, command: ServerCommand(tb), processes: make([]*program.Process, n)}
	for i := range n {
		c.Members = append(c.Members, NewMember(tb, fmt.Sprintf("m%d", i)))
	}
	c.flags = slices.Concat([]string{InitialCluster(c.Members...), "--initial-cluster-state=new"}, FastElections, flags)
	tb.Cleanup(c.stop)
	for i := range n {
		c.Launch(i)
	}
	c.AwaitServing()
	return c
}

// Launch starts member i, which must not be running. It does not wait for the member to serve.
func (c *Cluster) Launch(i int) {
	c.tb.Helper()
	args := slices.Concat(c.command[1:], c.Members[i].Flags(), c.flags)
	p, err := program.Start(program.NewLimitedOutput(logLimit), "", os.Environ(), c.command[0], args...)
	if err != nil {
		c.tb.Fatalf("start member %d: %v", i, err)
	}
	c.processes[i] = p
}

// AwaitServing waits until every member answers a linearizable read.
func (c *Cluster) AwaitServing() {
	c.tb.Helper()
	ctx, cancel := context.WithTimeout(c.tb.Context(), startTimeout)
	defer cancel()
	for i, m := range c.Members {
		if err := readOnce(ctx, m.URL(m.Client)); err != nil {
			c.tb.Fatalf("member %d is not serving: %v\n%s", i, err, c.processes[i].Log())
		}
	}
}

func readOnce(ctx context.Context, endpoint string) error {
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(ctx, "mustertest")
	return err
}

// Kill sends SIGKILL to member i and waits for it to exit.
func (c *Cluster) Kill(i int) { c.processes[i].Kill() }

// Pause sends SIGSTOP to member i and waits for it to stop. On Windows it fails the test.
func (c *Cluster) Pause(i int) {
	c.tb.Helper()
	c.signal(i, sigStop)
	awaitStop(c.processes[i].Cmd.Process.Pid)
}

// Resume sends SIGCONT to member i.
func (c *Cluster) Resume(i int) {
	c.tb.Helper()
	c.signal(i, sigContinue)
}

func (c *Cluster) signal(i int, s syscall.Signal) {
	c.tb.Helper()
	if err := c.processes[i].Cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		c.tb.Fatalf("signal %v to member %d: %v", s, i, err)
	}
}

func (c *Cluster) stop() {
	for i, p := range c.processes {
		if p == nil {
			continue
		}
		p.Kill()
		if c.tb.Failed() {
			c.tb.Logf("output of %s:\n%s", c.Members[i].Name, p.Log())
		}
	}
}
