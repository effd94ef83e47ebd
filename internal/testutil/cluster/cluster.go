package cluster

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

const (
	// startTimeout allows time for an election on a busy machine.
	startTimeout = 30 * time.Second
	// logLimit is the number of bytes of output that Start keeps for each member.
	logLimit = 64 << 10
)

// A Cluster is a set of servers that are each other's peers.
type Cluster struct{ Members []*Server }

// New returns a cluster of n servers, named m1, m2 and so on, that have not been started. The other
// arguments are those of [NewServer]. The first of each server's Args is --initial-cluster.
func New(tb testing.TB, binary, host string, n int, args ...string) *Cluster {
	tb.Helper()
	c := &Cluster{}
	for i := range n {
		c.Members = append(c.Members, NewServer(tb, binary, host, fmt.Sprintf("m%d", i+1)))
	}
	for _, s := range c.Members {
		s.Args = append([]string{c.initialCluster()}, args...)
	}
	return c
}

// Start runs n members, named m0, m1 and so on, with [ServerCommand], and waits until all of them
// serve. Unlike New, it assumes nothing about the server's output, and leaves no files behind.
func Start(tb testing.TB, n int, flags ...string) *Cluster {
	tb.Helper()
	c, command := &Cluster{}, ServerCommand(tb)
	for i := range n {
		m := NewMember(tb, fmt.Sprintf("m%d", i))
		d := Daemon{name: m.Name, Output: program.NewLimitedOutput(logLimit), Env: os.Environ()}
		c.Members = append(c.Members, &Server{Member: m, Daemon: d, Program: command[0], subcommand: command[1:]})
	}
	tb.Cleanup(func() {
		for _, s := range c.Members {
			s.Kill()
			if tb.Failed() {
				tb.Logf("output of %s:\n%s", s.Name, s.Output)
			}
		}
	})
	for _, s := range c.Members {
		s.Args = slices.Concat([]string{c.initialCluster(), "--initial-cluster-state=new"}, flags)
		s.Launch(tb)
	}
	c.AwaitServing(tb)
	return c
}

func (c *Cluster) initialCluster() string {
	var members []Member
	for _, s := range c.Members {
		members = append(members, s.Member)
	}
	return InitialCluster(members...)
}

// StartAll starts all members and waits until each is ready.
func (c *Cluster) StartAll(tb testing.TB) {
	tb.Helper()
	for _, s := range c.Members {
		s.Launch(tb)
	}
	for _, s := range c.Members {
		s.AwaitReady(tb)
	}
}

// Endpoints returns the client addresses of all members, without a scheme.
func (c *Cluster) Endpoints() []string {
	var addrs []string
	for _, s := range c.Members {
		addrs = append(addrs, s.Client)
	}
	return addrs
}

// AwaitServing waits until every member answers a linearizable read, and knows the client URLs of all.
func (c *Cluster) AwaitServing(tb testing.TB) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), startTimeout)
	defer cancel()
	for i, s := range c.Members {
		if err := c.awaitMember(ctx, s.URL(s.Client)); err != nil {
			tb.Fatalf("member %d is not serving: %v\n%s", i, err, s.Log())
		}
	}
}

func (c *Cluster) awaitMember(ctx context.Context, endpoint string) error {
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := client.Get(ctx, "mustertest"); err != nil {
		return err
	}
	// A member answers reads before it has published its URLs.
	return Poll(ctx, startTimeout, 10*time.Millisecond, func() error {
		members, err := client.MemberList(ctx)
		if err != nil {
			return err
		}
		published := slices.DeleteFunc(members, func(m sdk.Member) bool { return len(m.ClientURLs) == 0 })
		if len(published) < len(c.Members) {
			return fmt.Errorf("only %d of %d members have published client URLs", len(published), len(c.Members))
		}
		return nil
	})
}
