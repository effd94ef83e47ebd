package forget

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestHostIsForgottenOnlyIfItIsGone(t *testing.T) {
	ctx, c := t.Context(), membertest.Open(t).Client(t)
	live, then := must.Get(c.Grant(ctx, time.Hour)).ID, time.Unix(1e9, 0)
	lost := hostrecord.Encode(hostrecord.Host{Lease: live + 1, Lost: then})
	for name, test := range map[string]struct {
		record []byte
		owner  string // of an instance with a live lease, if not empty
		want   error
	}{
		"up":               {hostrecord.Encode(hostrecord.Host{Lease: live}), "", ErrUp},
		"lost":             {lost, "", nil},
		"before the sweep": {hostrecord.Encode(hostrecord.Host{Lease: live + 1}), "", nil},
		"left":             {hostrecord.Encode(hostrecord.Host{Lease: live, Left: then}), "", nil},
		"malformed":        {[]byte("{"), "", nil},
		"another program":  {lost, "sdk", nil},
		"downgraded agent": {lost, "h1", ErrUp},
		"old agent":        {nil, "h1", ErrUp},
		"unknown":          {nil, "", ErrNoRecord},
	} {
		must.Get(c.Delete(ctx, "/muster/", sdk.WithPrefix()))
		if test.record != nil {
			must.Get(c.Put(ctx, hostrecord.HostKey("h1"), test.record))
		}
		var instances []*catalog.InstanceView
		if test.owner != "" {
			instances = append(instances,
				&catalog.InstanceView{Lease: live, Instance: registry.Instance{Owner: test.owner}})
		}
		_, err := Host(ctx, c, "h1", instances...)
		if kept := must.Get(c.Get(ctx, hostrecord.HostKey("h1"))).Count == 1; !errors.Is(err, test.want) ||
			kept != (err != nil && test.record != nil) {
			t.Errorf("%s: got %v, want %v; record kept: %t", name, err, test.want, kept)
		}
	}
}

func TestExternalNodeIsNotForgotten(t *testing.T) {
	ctx, c := t.Context(), membertest.Open(t).Client(t)
	must.Get(c.Put(ctx, hostrecord.AddressKey("rds"), hostrecord.Encode(hostrecord.Address{
		Addr: "10.0.0.1", Details: &hostrecord.Details{External: true},
	})))
	if _, err := Host(ctx, c, "rds"); !errors.Is(err, ErrUp) ||
		must.Get(c.Get(ctx, hostrecord.AddressKey("rds"))).Count != 1 {
		t.Errorf("got %v, want a refusal that keeps the node", err)
	}
}

func TestHostTakesItsAddressAndVanishedServicesAlong(t *testing.T) {
	ctx, c := t.Context(), membertest.Open(t).Client(t)
	const services = 2*batch + 1
	for _, node := range []string{"h1", "h10"} {
		must.Get(c.Put(ctx, hostrecord.HostKey(node), hostrecord.Encode(hostrecord.Host{})))
		must.Get(c.Put(ctx, hostrecord.AddressKey(node), hostrecord.Encode(hostrecord.Address{Addr: "10.0.0.1"})))
		for i := range services {
			must.Get(c.Put(ctx, hostrecord.VanishedKey(node, fmt.Sprint("s", i)), hostrecord.Encode(hostrecord.Vanished{
				Node: node,
			})))
		}
	}
	if r := must.Get(Host(ctx, c, "h1")); len(r.Vanished) != services || r.Vanished[0] != "h1/s0" {
		t.Errorf("forgot %v", r.Vanished)
	}
	if left := must.Get(c.Get(ctx, "/muster/", sdk.WithPrefix())).Count; left != services+2 {
		t.Errorf("%d keys are left, want the %d keys of the other host", left, services+2)
	}
	must.Get(Service(ctx, c, "h10", "s0"))
	if _, err := Service(ctx, c, "h10", "s0"); !errors.Is(err, ErrNoRecord) {
		t.Errorf("forgetting a service twice: %v", err)
	}
}

// A racingStore calls a function before each Get, which Host calls between reading and deleting.
type racingStore struct {
	*sdk.Client
	race func()
}

func (s racingStore) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	s.race()
	return s.Client.Get(ctx, key, opts...)
}

func TestHostThatReturnsMeanwhileKeepsItsRecord(t *testing.T) {
	ctx, c := t.Context(), membertest.Open(t).Client(t)
	must.Get(c.Put(ctx, hostrecord.HostKey("h1"), hostrecord.Encode(hostrecord.Host{})))
	s := racingStore{c, func() {
		must.Get(c.Put(ctx, hostrecord.HostKey("h1"), hostrecord.Encode(hostrecord.Host{
			Lease: must.Get(c.Grant(ctx, time.Hour)).ID,
		})))
	}}
	if _, err := Host(ctx, s, "h1"); !errors.Is(err, ErrUp) {
		t.Errorf("got %v, want ErrUp", err)
	}
}
