package main

import (
	"context"
	"time"

	"github.com/musterhq/muster/discovery"
)

// fillRegistry registers the instances of the hosts from the fleet's size up to --fill, each host's
// under a lease of its own. These hosts do not run, and the driver makes their share of the changes.
// An agent then sees the instances and the changes of the complete fleet. The members lack those
// hosts' connections, subscriptions, identities and host records.
func (g *growth) fillRegistry(ctx context.Context) error {
	c, hosts := g.members, span(g.hosts, g.fill)
	leases := make([]int64, g.fill)
	const atOnce = 4 // more would delay the renewals of the running hosts
	err := each(ctx, hosts, atOnce, func(host int) error {
		lease, err := c.admin.Grant(ctx, 24*time.Hour)
		leases[host] = lease.ID
		return err
	})
	if err != nil {
		return err
	}
	c.hostLeases = map[int]int64{}
	for _, host := range hosts {
		c.hostLeases[host] = leases[host]
	}
	for _, i := range instancesOf(g.hosts, g.fill) {
		g.truth[i], g.changeable = 0, append(g.changeable, i)
	}
	err = each(ctx, hosts, atOnce, func(host int) error {
		added := truth{}
		for _, i := range instancesOf(host, host+1) {
			added[i] = 0
		}
		return g.write(ctx, added)
	})
	if err != nil {
		return err
	}
	g.report.add(plain("instances", float64(firstInstance(g.fill)), ""))
	if err := g.settle(ctx); err != nil {
		return err
	}
	return sleep(ctx, g.settleTime)
}

// imitateAgent adds the fields that an agent would have set.
func (c *members) imitateAgent(r *discovery.Registration) {
	r.Instance.Owner, r.Instance.Epoch, r.Instance.Source = r.Instance.Node, uint64(c.started.UnixMilli()), "flags"
	if c.checks {
		r.Health = &discovery.Health{
			Status: discovery.StatusPassing, SinceUnixMS: c.started.UnixMilli(), Checks: map[string]discovery.Status{"ttl": discovery.StatusPassing},
		}
	}
}
