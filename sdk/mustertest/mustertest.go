package mustertest

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

// Cluster is a running cluster. Its members are numbered from 0.
type Cluster struct {
	tb      testing.TB
	cluster *cluster.Cluster
}

// Start runs a cluster of n members and waits until every member serves. The extra flags are
// appended to each member's command line.
func Start(tb testing.TB, n int, extraFlags ...string) *Cluster {
	tb.Helper()
	return &Cluster{tb: tb, cluster: cluster.Start(tb, n, extraFlags...)}
}

// Endpoints returns the client URLs of the members.
func (c *Cluster) Endpoints() []string {
	var urls []string
	for _, m := range c.cluster.Members {
		urls = append(urls, m.URL(m.Client))
	}
	return urls
}

// Client returns a new client that uses all members as its endpoints. The client is closed when the
// test ends.
func (c *Cluster) Client() *sdk.Client { return c.Open(sdk.Config{}) }

// Open is like Client but uses cfg. If cfg has no endpoints, the client uses all members.
func (c *Cluster) Open(cfg sdk.Config) *sdk.Client {
	c.tb.Helper()
	if len(cfg.Endpoints) == 0 {
		cfg.Endpoints = c.Endpoints()
	}
	client, err := sdk.Open(c.tb.Context(), cfg)
	if err != nil {
		c.tb.Fatal(err)
	}
	c.tb.Cleanup(func() { _ = client.Close() })
	return client
}

// Kill terminates member i without a graceful shutdown and waits for it to exit.
func (c *Cluster) Kill(i int) { c.cluster.Members[i].Kill() }

// Pause suspends member i. Its connections stay open, but it does not respond. On Windows, Pause
// fails the test.
func (c *Cluster) Pause(i int) {
	c.tb.Helper()
	if m := c.cluster.Members[i]; !m.Ended() {
		m.Pause(c.tb)
	}
}

// Resume continues member i after Pause.
func (c *Cluster) Resume(i int) {
	c.tb.Helper()
	if m := c.cluster.Members[i]; !m.Ended() {
		m.Resume(c.tb)
	}
}

// Restart starts member i with its existing data. The member must not be running. Restart does not
// wait for it to serve.
func (c *Cluster) Restart(i int) {
	c.tb.Helper()
	m := c.cluster.Members[i]
	m.Env = os.Environ() // the test may have changed it since Start
	m.Restart(c.tb)
}
