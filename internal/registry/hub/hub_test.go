package hub_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/followtest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A rig is a real member with a hub, on a fake clock.
type rig struct {
	*testing.T
	member *followtest.Member
	client *sdk.Client
}

func withMember(t *testing.T, test func(r rig)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := followtest.Open(t)
		test(rig{t, m, m.Client(t)})
	})
}

func (r rig) put(key string, value []byte) {
	r.Helper()
	_, err := r.client.Txn(r.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpPut(key, value)}})
	must.Do(r, err)
}

func (r rig) register(instances ...registry.Instance) {
	r.Helper()
	for batch := range slices.Chunk(instances, 100) {
		var txn sdk.Txn
		for _, in := range batch {
			txn.Then = append(txn.Then, sdk.OpPut(in.Ref().InstanceKey(), in.Encode()))
		}
		_, err := r.client.Txn(r.Context(), txn)
		must.Do(r, err)
	}
}

// follow returns a replica that has the current state of the topics.
func (r rig) follow(c *sdk.Client, topics ...follow.Topic) *replica {
	r.Helper()
	f := newReplica()
	must.Do(r, f.connect(r.Context(), c.Conn()))
	must.Do(r, f.subscribe(topics...))
	must.Do(r, f.sync())
	return f
}

func (r rig) metric(name string) int {
	r.Helper()
	synctest.Wait()
	return metric(r, r.member.Hub(), name)
}

// failure reads frames until the stream ends.
func (r rig) failure(f *replica) error {
	r.Helper()
	for began := time.Now(); time.Since(began) < time.Minute; {
		if err := f.next(); err != nil {
			return err
		}
	}
	r.Fatal("the stream has not ended")
	return nil
}

var web = service("default", "web")

// fleet returns n instances of web, each of which takes about size bytes.
func fleet(n, size int) (all []registry.Instance) {
	for i := range n {
		in := instance("default", "web", fmt.Sprint("i", i))
		in.Version = strings.Repeat("v", size)
		all = append(all, in)
	}
	return all
}

func TestIsolatedChangeIsSentAtOnceAndBurstIsCombined(t *testing.T) {
	withMember(t, func(r rig) {
		r.register(fleet(50, 1)...)
		f := r.follow(r.client, web)
		other := r.follow(r.client, service("default", "db"))
		began := time.Now()
		r.register(instance("default", "web", "new"))
		must.Do(r, f.next())
		if u := f.last.Updates; time.Since(began) > 10*time.Millisecond || len(u) != 1 || len(u[0].Records) != 1 {
			r.Fatalf("after %v: %+v", time.Since(began), u)
		}
		for i := range 10 {
			r.register(instance("default", "web", fmt.Sprint("burst", i)))
		}
		must.Do(r, f.next())
		if n := len(f.topics[web].records); n != 61 || time.Since(began) > 100*time.Millisecond {
			r.Errorf("the frame after a burst leaves %d instances after %v", n, time.Since(began))
		}
		must.Do(r, other.sync())
		if other.modes[follow.Delta] != 0 {
			r.Error("a follower of another service was sent the changes")
		}
	})
}

func TestReconnectingClientGetsOnlyWhatItLacks(t *testing.T) {
	withMember(t, func(r rig) {
		r.register(fleet(200, 500)...) // needs several messages
		f := r.follow(r.client, baseTopic, web)
		other := r.follow(r.client, web) // keeps the topic and its log
		if built := r.metric("states_built_total"); built != 2 {
			r.Errorf("%d states were built for two topics", built)
		}
		f.stream.Close()
		r.register(instance("default", "web", "new"))
		clear(f.modes)
		must.Do(r, f.connect(r.Context(), r.client.Conn()))
		must.Do(r, f.sync())
		if f.modes[follow.Complete] != 0 || f.modes[follow.Delta] != 1 || len(f.topics[web].records) != 201 {
			r.Errorf("after one missed change: updates %v, %d instances", f.modes, len(f.topics[web].records))
		}

		// The log does not go back far.
		f.stream.Close()
		r.register(instance("default", "web", "newer"))
		for began := time.Now(); time.Since(began) < 3*time.Minute; {
			must.Do(r, other.next())
		}
		if n := r.metric("cache_bytes"); n != 0 {
			r.Errorf("an idle hub caches %d bytes", n)
		}
		clear(f.modes)
		must.Do(r, f.connect(r.Context(), r.client.Conn()))
		must.Do(r, f.sync())
		if f.modes[follow.Complete] != 1 || len(f.topics[web].records) != 202 {
			r.Errorf("after a long absence: updates %v, %d instances", f.modes, len(f.topics[web].records))
		}

		// A new hub has no log, but computes the same digests.
		r.member.Restart(r.T)
		if err := r.failure(f); status.Code(err) != codes.Unavailable {
			r.Errorf("when the member stops: %v", err)
		}
		clear(f.modes)
		must.Do(r, f.connect(r.Context(), r.client.Conn()))
		must.Do(r, f.sync())
		if f.modes[follow.Unchanged] != 2 || len(f.modes) != 1 {
			r.Errorf("after a restart: updates %v", f.modes)
		}
	})
}

func TestRepeatedSubscriptionGetsTheCompleteState(t *testing.T) {
	withMember(t, func(r rig) {
		r.register(fleet(10, 1)...)
		f := r.follow(r.client, web)
		must.Do(r, f.subscribe(web))
		must.Do(r, f.sync())
		if f.modes[follow.Complete] != 2 {
			r.Errorf("updates %v", f.modes)
		}
	})
}

func TestHeartbeatsAreSpreadAndReportTheRevision(t *testing.T) {
	withMember(t, func(r rig) {
		a, b := r.follow(r.client, web), r.follow(r.client, web)
		r.put("/unrelated", nil)
		must.Do(r, a.next())
		first := time.Now()
		must.Do(r, b.next())
		if time.Since(first) == 0 {
			r.Error("two followers got their heartbeats together")
		}
		must.Do(r, a.next())
		f, view := a.last, r.member.View()
		if gap := time.Since(first); gap.Round(time.Second) != follow.Heartbeat {
			r.Errorf("%v between heartbeats", gap)
		}
		if !f.Current || f.Age > time.Second || f.Rev != view.KV.Rev() || f.Cluster.History != view.History.String() || !f.Cluster.LinksKnown {
			r.Errorf("heartbeat %+v in %+v", f, f.Cluster)
		}
	})
}

func TestDrainWaitsUntilFollowersHaveAppliedIt(t *testing.T) {
	withMember(t, func(r rig) {
		in := instance("default", "web", "a")
		r.register(in)
		node := follow.Topic{Kind: follow.NodeTopic, Name: in.Node}
		f, gone := r.follow(r.client, web), r.follow(r.client, node)
		r.follow(r.client, baseTopic, service("default", "db"))
		r.put(in.Ref().OverrideKey(), (&registry.Override{Admin: registry.AdminDrain}).Encode())
		debts := r.member.Hub().Owed(catalog.ServiceName{NS: "default", Name: "web"})
		unpaid := func() (n int) {
			synctest.Wait()
			for _, d := range debts {
				if !d.Paid() {
					n++
				}
			}
			return n
		}
		for f.last.Ack == 0 {
			must.Do(r, f.next())
		}
		if rec := f.topics[web].records[follow.Key{Kind: follow.Instance, NS: "default", Svc: "web", ID: "a"}]; rec.Serving || rec.Override == nil {
			r.Errorf("the member asks for an acknowledgement before the drain: %+v", rec)
		}
		if len(debts) != 2 || unpaid() != 2 {
			r.Fatalf("%d of %d debts are unpaid once the drain has been sent, want 2 of 2", unpaid(), len(debts))
		}
		must.Do(r, f.stream.Send(follow.Request{Ack: f.last.Ack}))
		if unpaid() != 1 {
			r.Error("the acknowledgement did not count")
		}
		gone.stream.Close()
		if unpaid() != 0 {
			r.Error("an ended stream still owes an acknowledgement")
		}
		r.register(instance("default", "web", "b"))
		must.Do(r, f.sync())
		if f.last.Ack != 0 {
			r.Error("an ordinary change asks for an acknowledgement")
		}
	})
}

func TestStalledReaderIsDroppedAndDelaysNobody(t *testing.T) {
	withMember(t, func(r rig) {
		stalled, quick := r.follow(r.member.Client(r.T), web), r.follow(r.client, web)
		for i := range 12 {
			big := instance("default", "web", "big")
			big.Version = strings.Repeat("v", 500_000+i)
			r.register(big)
			began := time.Now()
			must.Do(r, quick.sync())
			if time.Since(began) > 100*time.Millisecond {
				r.Fatalf("a change took %v", time.Since(began))
			}
		}
		for began := time.Now(); time.Since(began) < 40*time.Second; {
			must.Do(r, quick.next())
		}
		if slow, streams := r.metric("slow_streams_total"), r.metric("streams"); slow != 1 || streams != 1 {
			r.Errorf("%d streams were dropped and %d remain", slow, streams)
		}
		if err := r.failure(stalled); status.Code(err) != codes.Unavailable {
			r.Errorf("the stalled stream ends with %v", err)
		}
		quick.stream.Close()
		for _, name := range []string{"streams", "topics", "subscriptions", "cache_bytes"} {
			if n := r.metric(name); n != 0 {
				r.Errorf("%s is %d without followers", name, n)
			}
		}
	})
}

func TestBadTopicsAreRefusedOneByOne(t *testing.T) {
	withMember(t, func(r rig) {
		bad := []follow.Topic{{Kind: 99}, {Kind: follow.AddrTopic, Name: "::ffff:192.0.2.1"}, service("", "web"), service("a", strings.Repeat("b", 300))}
		f := r.follow(r.client, append(bad, web)...)
		for _, topic := range bad {
			if d := f.topics[topic].denied; d == nil || d.Reason == "" || d.Forbidden {
				r.Errorf("%.40v: %+v", topic, d)
			}
		}
		many := make([]follow.Topic, follow.MaxTopics)
		for i := range many {
			many[i] = service("default", fmt.Sprint("s", i))
		}
		must.Do(r, f.subscribe(many...))
		must.Do(r, f.sync())
		if d := f.topics[many[len(many)-1]].denied; d == nil || !strings.Contains(d.Reason, "at most") || f.topics[many[len(many)-2]].denied != nil {
			r.Errorf("the first topic beyond the limit: %+v", d)
		}
		if n := r.metric("subscriptions"); n != follow.MaxTopics {
			r.Errorf("%d subscriptions", n)
		}
	})
}

func TestBadRequestEndsTheStream(t *testing.T) {
	withMember(t, func(r rig) {
		for name, c := range map[string]struct {
			request []byte
			want    codes.Code
		}{
			"malformed":     {[]byte{0xff}, codes.InvalidArgument},
			"too large":     {make([]byte, follow.MaxRequestBytes+1), codes.InvalidArgument},
			"later version": {[]byte{1 << 3, follow.Version + 1}, codes.Unimplemented},
		} {
			s, err := musterpb.NewRegistryClient(r.client.Conn()).Follow(r.Context())
			must.Do(r, err)
			must.Do(r, s.SendMsg(wrapperspb.Bytes(c.request)))
			if err := s.RecvMsg(new(wrapperspb.BytesValue)); status.Code(err) != c.want {
				r.Errorf("%s: %v, want %v", name, err, c.want)
			}
		}
	})
}

func TestFollowerThatIsBehindGetsTheStateInsteadOfItsBacklog(t *testing.T) {
	withMember(t, func(r rig) {
		const changes = 200
		r.register(fleet(3, 10)...)
		slow := r.follow(r.member.Client(r.T), web)
		for i := range changes {
			r.register(fleet(1, 20_000+i)...)
			time.Sleep(50 * time.Millisecond)
		}
		must.Do(r, slow.sync())
		if want := r.follow(r.client, web); slow.topics[web].digest != want.topics[web].digest {
			r.Error("the follower is not current")
		}
		if slow.modes[follow.Complete] < 2 || slow.modes[follow.Delta] > changes/2 {
			r.Errorf("got the updates %v for %d changes", slow.modes, changes)
		}
	})
}

func TestBeatsTravelWithHeartbeatsAndOutlastThem(t *testing.T) {
	withMember(t, func(r rig) {
		var beats atomic.Int64
		var last atomic.Pointer[time.Time]
		onBeat := func(int64) {
			if earlier := last.Swap(new(time.Now())); earlier != nil && time.Since(*earlier) >= pulse.Overdue {
				r.Errorf("a beat came after %v", time.Since(*earlier))
			}
			beats.Add(1)
		}
		go func() {
			beats := option.Internal[sdk.Option](clientinfo.RequestOptions{OnBeat: onBeat})
			for range r.client.Watch(r.Context(), "k", beats) { //nolint:revive // only the beats matter
			}
		}()
		time.Sleep(7100 * time.Millisecond)
		f := r.follow(r.client, web)
		must.Do(r, f.next())
		for i := range 5 {
			before := beats.Load()
			must.Do(r, f.next())
			synctest.Wait()
			if time.Since(*last.Load()) != 0 || i > 0 && beats.Load() != before+1 {
				r.Errorf("heartbeat %d follows %d beats, the last %v ago", i, beats.Load()-before, time.Since(*last.Load()))
			}
		}
		time.Sleep(pulse.Interval - time.Millisecond)
		f.stream.Close()
		before := beats.Load()
		time.Sleep(3 * pulse.Interval)
		if beats.Load() != before+3 {
			r.Errorf("got %d beats in three intervals without heartbeats", beats.Load()-before)
		}
	})
}
