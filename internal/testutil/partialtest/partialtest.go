// Package partialtest provides a cluster for comparing the readers of a partial catalog with those
// of a whole one. It must be used in a synctest bubble. Only tests import it.
package partialtest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/followtest"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

const endpoint = "m:1"

// A Cluster is one member in the data centre us, with a link to eu.
type Cluster struct {
	Member *followtest.Member
	// Store and Whole are never disconnected.
	Store *sdk.Client
	Whole *catalog.Catalog

	t       *testing.T
	network membertest.Network
}

// Start starts a cluster that stops when the test ends.
func Start(t *testing.T) *Cluster {
	t.Helper()
	c := &Cluster{t: t, Member: followtest.Open(t)}
	c.Store = c.Member.Client(t)
	c.Write("key dc/name us")
	c.Reconnect()
	c.Whole = c.open(catalog.Config{Client: c.Store})
	return c
}

// Write executes steps of golden.Write.
func (c *Cluster) Write(steps ...string) {
	c.t.Helper()
	for _, step := range steps {
		golden.Write(c.t, c.Store, step)
	}
}

// Settle lets enough time pass for all changes to reach the connected catalogs.
func (c *Cluster) Settle() {
	<-time.After(300 * time.Millisecond)
	synctest.Wait()
}

// Client opens a client that Disconnect affects.
func (c *Cluster) Client() *sdk.Client {
	c.t.Helper()
	client, err := sdk.Open(c.t.Context(), sdk.Config{Endpoints: []string{endpoint}, Dial: c.network.Dial})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// OpenPartial opens a catalog that follows no topic yet, and that Disconnect affects. onChange may
// be nil.
func (c *Cluster) OpenPartial(onChange func(catalog.Change)) *catalog.Catalog {
	c.t.Helper()
	return c.open(catalog.Config{Client: c.Client(), Follow: catalog.FollowUsed, OnChange: onChange})
}

func (c *Cluster) open(cfg catalog.Config) *catalog.Catalog {
	c.t.Helper()
	cat, err := catalog.Open(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = cat.Close() })
	cat.FollowLinks()
	if _, err := cat.WaitSynced(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	synctest.Wait()
	return cat
}

// Disconnect cuts off the clients that Client and OpenPartial have opened.
func (c *Cluster) Disconnect() { c.network.Set(endpoint, nil) }

// Reconnect ends a disconnection, and makes the replica of eu current.
func (c *Cluster) Reconnect() {
	c.t.Helper()
	c.Write("heard eu 0s")
	c.network.Set(endpoint, c.Member.Member)
}
