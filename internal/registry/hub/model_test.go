package hub_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/followtest"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// The model is a whole copy of the registry, listed again for each comparison. Two followers must
// have exactly its content after random writes, subscriptions, reconnects and restarts.
func TestFollowersMatchTheModel(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 250, Runs: 2}, func(t *testing.T, h *modeltest.History) (err error) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			m := followtest.Open(t)
			err = (&world{rig: rig{t, m, m.Client(t)}, followers: [2]*replica{newReplica(), newReplica()}}).play(h)
		})
		return err
	})
}

var (
	modelServices = []catalog.ServiceName{{NS: "default", Name: "web"}, {NS: "default", Name: "db"}, {NS: "shop", Name: "web"}}
	modelNodes    = []string{"h1", "h2", ""}
	modelAddrs    = []string{"192.0.2.1", "192.0.2.2", "::ffff:192.0.2.1", "host.example"}
)

func modelTopics() []follow.Topic {
	topics := []follow.Topic{baseTopic}
	for _, n := range modelServices {
		topics = append(topics, service(n.NS, n.Name))
	}
	for _, dc := range []string{"", "eu"} {
		topics = append(topics, follow.Topic{Kind: follow.NamesTopic, DC: dc})
		for i := range 2 {
			topics = append(topics, follow.Topic{Kind: follow.NodeTopic, DC: dc, Name: modelNodes[i]}, follow.Topic{Kind: follow.AddrTopic, DC: dc, Name: modelAddrs[i]})
		}
	}
	return topics
}

func pick[T any](list []T, n byte) T { return list[int(n)%len(list)] }

type world struct {
	rig
	followers [2]*replica
}

const modelLease = 7

func (w *world) play(h *modeltest.History) error {
	ctx := w.Context()
	_, err := pb.NewLeaseClient(w.client.Conn()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: modelLease, TTL: 86400})
	must.Do(w, err)
	w.put(linkstate.NameKey, []byte("us"))
	w.put(linkstate.CursorKey("eu"), linkstate.Cursor{Heard: time.Now()}.Encode())
	for _, f := range w.followers {
		must.Do(w, errors.Join(f.connect(ctx, w.client.Conn()), f.subscribe(modelTopics()...), f.sync()))
	}
	for s, ok := h.Next(); ok; s, ok = h.Next() {
		f, topic := w.followers[s[1]%2], pick(modelTopics(), s[2])
		switch kind := s[0] % 32; {
		case kind < 22:
			w.write(h, kind, s)
		case kind < 24:
			h.Logf("%d subscribes to %v", s[1]%2, topic)
			err = f.subscribe(topic)
		case kind == 24:
			h.Logf("%d unsubscribes from %v", s[1]%2, topic)
			err = f.unsubscribe(topic)
		case kind < 27:
			h.Logf("%d reconnects", s[1]%2)
			err = f.connect(ctx, w.client.Conn())
		case kind == 27:
			h.Logf("pause %d", s[1])
			time.Sleep(time.Duration(s[1]) * 20 * time.Millisecond)
		case kind == 28 && s[1] < 64:
			h.Logf("restart")
			err = w.restart(ctx)
		default:
			h.Logf("compare")
			err = w.compare(ctx)
		}
		if err != nil {
			return err
		}
	}
	return w.compare(ctx)
}

// write changes one key, in the local registry or in the replica.
func (w *world) write(h *modeltest.History, kind byte, s modeltest.Step) {
	n, node := pick(modelServices, s[1]), pick(modelNodes[:2], s[2])
	ref := registry.Ref{NS: n.NS, Svc: n.Name, ID: pick([]string{"a", "b", "c"}, s[1]/4)}
	var (
		key   string
		value []byte
		opts  []sdk.Option
	)
	switch {
	case kind < 9:
		in := registry.Instance{
			NS: ref.NS, Svc: ref.Svc, ID: ref.ID, Node: pick(modelNodes, s[2]),
			Worker: s[2]%7 == 0, Tags: []string{pick([]string{"x", "y"}, s[2]/8)},
		}
		if !in.Worker {
			in.Endpoints = []registry.Endpoint{
				{Addr: pick(modelAddrs, s[2]/4), Port: 80},
				{Name: pick([]string{"", "rpc"}, s[2]/16), Addr: pick(modelAddrs, s[2]/32), Port: 81},
			}
		}
		switch kind {
		case 0:
			in.Version = strings.Repeat("v", follow.MaxPieceBytes+int(s[3])) // splits the frame
		case 1:
			in.TaggedAddrs = map[string]string{"wan": "192.0.2.2"}
		case 2:
			in.OriginalName = strings.ToUpper(ref.Svc)
		case 3, 4:
			opts = append(opts, sdk.WithLease(modelLease))
		}
		key, value = ref.InstanceKey(), in.Encode()
	case kind < 12:
		key, value = ref.HealthKey(), (&registry.Health{
			Status: pick([]registry.Status{registry.StatusPassing, registry.StatusCritical}, s[2]),
		}).Encode()
	case kind == 12:
		key, value = ref.OverrideKey(), (&registry.Override{Admin: registry.AdminDrain}).Encode()
	case kind == 13:
		key, value = registry.NodeOverrideKey(node), (&registry.Override{Admin: registry.AdminMaintenance}).Encode()
	case kind == 14:
		key, value = fmt.Sprintf("%s%x", registry.SuspectMark, modelLease), []byte("1")
	case kind < 18:
		key = hostrecord.AddressPrefix + node
		value = hostrecord.Encode(hostrecord.Address{Addr: pick(modelAddrs, s[2]/2), Lost: s[2]&64 != 0})
	case kind < 21:
		p := registry.Service{
			NS: n.NS, Name: n.Name, ProtectThreshold: float64(s[2] % 2),
			Aliases: []string{"one", "two", "one"}[s[2]/2%3:],
		}
		key, value = registry.ServiceKey(n.NS, n.Name), p.Encode()
	default:
		key, value = linkstate.CursorKey("eu"), linkstate.Cursor{Heard: time.Now()}.Encode()
	}
	if s[3]%3 == 0 && kind < 21 {
		key = linkstate.Key("eu", key)
	}
	op := sdk.OpPut(key, value, opts...)
	if s[3]/4%4 == 0 {
		op, value = sdk.OpDelete(key), nil
	}
	h.Logf("%s = %.200s", key, value)
	_, err := w.client.Txn(w.Context(), sdk.Txn{Then: []sdk.Op{op}})
	must.Do(w, err)
}

// restart replaces the hub by one that has listed the registry. Its digests must be the same.
func (w *world) restart(ctx context.Context) error {
	for _, f := range w.followers {
		if err := f.sync(); err != nil {
			return err
		}
	}
	w.member.Restart(w.T)
	w.client = w.member.Client(w.T)
	for _, f := range w.followers {
		clear(f.modes)
		if err := errors.Join(f.connect(ctx, w.client.Conn()), f.sync()); err != nil {
			return err
		}
		if f.modes[follow.Complete] > 0 {
			return fmt.Errorf("%d unchanged topics were sent again", f.modes[follow.Complete])
		}
	}
	return nil
}

func (w *world) compare(ctx context.Context) error {
	for _, f := range w.followers {
		if err := f.sync(); err != nil {
			return err
		}
	}
	c, err := catalog.Open(ctx, catalog.Config{Client: w.client})
	must.Do(w, err)
	defer c.Close()
	c.FollowLinks()
	for c.Snapshot() == nil || !c.Snapshot().LinksKnown() {
		<-c.Updates()
	}
	snap := c.Snapshot()
	for i, f := range w.followers {
		if cluster := f.last.Cluster; cluster.DC != "us" || !cluster.LinksKnown || len(cluster.Links) != len(snap.Links()) {
			return fmt.Errorf("follower %d has the cluster %+v", i, cluster)
		}
		for topic, s := range f.topics {
			got := map[follow.Key]string{}
			for k, r := range s.records {
				got[k] = describe(r)
			}
			if want := expect(snap, topic); !maps.Equal(got, want) {
				return fmt.Errorf("follower %d has for %v:\n%v\nwant:\n%v", i, topic, got, want)
			}
		}
	}
	return nil
}

func describe(r follow.Record) string {
	return fmt.Sprintf("%s %s %d %t %t %s %t %.200s %x", r.Health, r.Override, r.Lease, r.Suspect, r.Serving, r.Addr, r.Lost, r.Value, crc32.ChecksumIEEE(r.Value))
}

// expect returns the content of a topic, by scanning the whole snapshot.
func expect(snap *catalog.Snapshot, t follow.Topic) map[follow.Key]string {
	want := map[follow.Key]string{}
	for _, dc := range []string{"", "eu"} {
		s, err := snap.In(dc)
		if err != nil || t.DC != dc && t.Kind != follow.BaseTopic && t.Kind != follow.ServiceTopic {
			continue
		}
		add := func(in bool, kind follow.RecordKind, ns, svc, id string, r follow.Record) {
			if in {
				want[follow.Key{Kind: kind, DC: dc, NS: ns, Svc: svc, ID: id}] = describe(r)
			}
		}
		at := func(addr string) bool {
			ip, err := netip.ParseAddr(addr)
			return t.Kind == follow.AddrTopic && err == nil && ip.Unmap().String() == t.Name
		}
		for node, h := range s.Hosts() {
			add(t.Kind == follow.NodeTopic && t.Name == node || at(h.Addr), follow.Host, "", "", node, follow.Record{Addr: h.Addr, Lost: h.Lost})
		}
		for v := range s.Services("") {
			named := t == service(v.NS, v.Name)
			summary, _ := json.Marshal(v.Summary())
			add(t.Kind == follow.NamesTopic, follow.Name, v.NS, v.Name, "", follow.Record{Value: summary})
			add(t == baseTopic, follow.Namespace, v.NS, "", "", follow.Record{})
			add(named && v.HasPolicy, follow.Policy, v.NS, v.Name, "", follow.Record{Value: v.Policy.Encode()})
			for _, alias := range v.Policy.Aliases {
				add(t == baseTopic, follow.Alias, v.NS, v.Name, alias, follow.Record{})
			}
			for _, i := range v.WithWorkers() {
				host, _ := s.Host(i.Instance.Node)
				r := follow.Record{Value: i.Instance.Encode(), Lease: i.Lease, Suspect: i.Suspect, Serving: i.Serving, Addr: host.Addr}
				if i.Health != nil {
					r.Health = i.Health.Encode()
				}
				if i.Override != nil {
					r.Override = i.Override.Encode()
				}
				listens := slices.ContainsFunc(i.Instance.Endpoints,
					func(e registry.Endpoint) bool { return at(e.Addr) })
				add(named || listens || t.Kind == follow.NodeTopic && t.Name == i.Instance.Node, follow.Instance, v.NS, v.Name, i.Instance.ID, r)
			}
		}
	}
	return want
}
