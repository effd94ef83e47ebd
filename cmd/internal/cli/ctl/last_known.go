package ctl

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

// withoutQuorum finds out whether a read failed with err because there is no quorum. If so, it
// returns an inspector for a member that can still report its last known state, and otherwise nil.
func (v *invocation) withoutQuorum(ctx context.Context, err error) *inspector {
	noLeader := errors.Is(err, sdk.ErrNoLeader)
	if !noLeader && !errors.Is(err, sdk.ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	security, err := v.g.tlsConfig()
	if err != nil {
		return nil
	}
	in := &inspector{g: v.g, cfg: v.cfg, tls: security}
	ctx, cancel := context.WithTimeout(ctx, loginWait)
	defer cancel()
	// Quorum stays nil for a member that does not respond, or whose release does not report it.
	answers := make([]struct{ Quorum *bool }, len(v.g.endpoints))
	inParallel(v.g.endpoints, func(i int, endpoint string) { _ = in.getFrom(ctx, endpoint, inspect.Path+"whoami", &answers[i]) })
	for i, a := range answers {
		if a.Quorum != nil && !*a.Quorum {
			in.next = i
			return in
		}
	}
	if noLeader { // an agent may need longer to find a member that responds
		return in
	}
	return nil
}

// noQuorum returns the error of a read that needs a quorum. instead is an 'explain' command that
// does not need one.
func noQuorum(cause error, instead string) error {
	return &failure{
		code: exitError, cause: cause, text: "the member has no leader, and this command needs a quorum",
		hint: fmt.Sprintf("'%s' and 'doctor' work without a quorum, and show the member's last known state", instead),
	}
}

const lastKnownFailed = "the member has no quorum, and reading its last known state failed: %s"

// A hostsAnswer is a response of the inspection routes "hosts" and "host".
type hostsAnswer struct {
	inspect.Head
	Hosts     []hosts.Summary
	Next      string
	Host      hosts.Summary
	Instances []hosts.Instance
	Missing   []phrase.Phrase
}

func (v *invocation) warnIfStale(a hostsAnswer) {
	if a.Stale {
		fmt.Fprintln(v.err, "Warning: the member has no quorum; showing its last known state; 'doctor' shows which members are down")
	}
}

// lastKnownNodes is the result of 'node list' without a quorum.
func (v *invocation) lastKnownNodes(ctx context.Context, in *inspector, withLeft bool) (nodesResult, error) {
	r := nodesResult{Nodes: []nodeLine{}}
	for from := ""; ; {
		var page hostsAnswer
		if err := in.get(ctx, "hosts", url.Values{"from": {from}, "limit": {strconv.Itoa(inspect.MaxLimit)}}, &page); err != nil {
			return r, wrapFailure(exitError, lastKnownFailed, err)
		}
		for _, h := range page.Hosts {
			if withLeft || h.State != hostrecord.Left || h.Instances > 0 {
				r.Nodes = append(r.Nodes, nodeLine{h.Name, h.Serving, h.Instances, h.State, h.Address, h.Release, h.Recorded})
			}
		}
		if r.Revision, from = page.Rev, page.Next; from == "" {
			v.warnIfStale(page)
			for _, gap := range page.Missing {
				fmt.Fprintln(v.err, "Warning:", gap.Text)
			}
			return r, nil
		}
	}
}

// lastKnownNode is the result of 'node show' without a quorum.
func (v *invocation) lastKnownNode(ctx context.Context, in *inspector, name string) (nodeResult, error) {
	var a hostsAnswer
	if err := in.get(ctx, "host", url.Values{"name": {name}}, &a); err != nil {
		return nodeResult{}, wrapFailure(exitError, lastKnownFailed, err)
	}
	v.warnIfStale(a)
	r := nodeResult{Revision: a.Rev, Host: a.Host, Instances: a.Instances, Missing: []string{}}
	for _, gap := range a.Missing {
		r.Missing = append(r.Missing, gap.Text)
	}
	return r, nil
}
