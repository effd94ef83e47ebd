package topic_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// lasting returns a fault that delays a request by d.
func lasting(d time.Duration) recipetest.Fault { return recipetest.Before(func() { <-time.After(d) }) }

func TestPublisherLeavesASilentMember(t *testing.T) {
	runSite(t, "within half a second, and stays away", func(s *site) {
		p := s.compete(1)[0]
		publish(s.T, p, "a")
		s.At(forClients, lasting(4*time.Second))
		ctx, cancel := context.WithTimeout(s.Context(), 500*time.Millisecond)
		defer cancel()
		s.equal(results(begin(ctx, p, "b")), "2")
		s.Count("")
		publish(s.T, p, "c")
		s.equal(s.Count("Txn"), 0)
		pass(5 * time.Second)
		s.expect(topic.FromOldest(), "1:a 2:b 3:c")
	})

	// The first reply takes two writes. If that exceeds the client's timeout, the request is withdrawn.
	for d, withdrawals := range map[time.Duration]int{200 * time.Millisecond: 0, time.Second: 0, 3 * time.Second: 1} {
		runSite(t, "but not if all writes take "+d.String(), func(s *site) {
			p, wire := s.competeThroughWire()
			for range 100 {
				s.At("Txn", lasting(d))
				wire.At("LeaseGrant", lasting(d))
			}
			for i := range 4 {
				s.equal(publish(s.T, p, "a"), int64(i+1))
			}
			s.equal(wire.Count(`^Txn put t/receipts/\S+ get t/inbox/$`), withdrawals)
			s.ClearFaults()
			wire.ClearFaults()
			pass(time.Minute)
		})
	}
}

func TestMemberServesOnlyADominantGroup(t *testing.T) {
	// Publishers with different limits form different groups, as those of different users do.
	groups := func(s *site, sizes ...int) (all []*topic.Topic) {
		for i, n := range sizes {
			s.opts = []topic.Option{topic.WithMaxCount(int64(1000 + i))}
			for range n {
				all = append(all, s.connect("p:1"))
			}
		}
		s.contend(all)
		return all
	}
	runSite(t, "none of two equal ones", func(s *site) {
		all := groups(s, 2, 2)
		for range 10 {
			for _, p := range all {
				s.abandon("unreadable")
				publish(s.T, p, "a")
			}
		}
		s.equal(s.Count("Txn put"), 0)
	})
	runSite(t, "the large one beside a single publisher", func(s *site) {
		all := groups(s, 4, 1)
		publish(s.T, all[4], "a")
		s.equal(s.Count(forClients), 0)
		publish(s.T, all[0], "b")
		s.equal(s.Count(forClients) > 0, true)
	})
}

func TestMemberPublishesWhatIsTooLargeForTheInbox(t *testing.T) {
	runSite(t, "by size or by count", func(s *site) {
		p := s.compete(1)[0]
		publish(s.T, p, "a")
		s.Count("")
		s.equal(publish(s.T, p, strings.Repeat("x", 256<<10)), int64(2))
		s.equal(publish(s.T, p, make([]string, 100)...), int64(102))
		s.equal(s.Count("put t/receipts/"), 2)
	})
}

func TestReceiptsDoNotExhaustAQuota(t *testing.T) {
	runSite(t, "but messages do", func(s *site) {
		publishers := s.compete(4)
		limit := machine.PrefixQuota{Prefix: "t/", Limit: machine.Amount{Bytes: 1 << 20, Keys: 5}}
		_, err := s.member.Propose(s.Context(), machine.SetQuota, limit.Encode(), auth.Root, 0)
		s.is(err, nil)
		for range 3 {
			for _, p := range publishers {
				publish(s.T, p, "a")
			}
		}
		_, err = publishers[0].Publish(s.Context(), make([][]byte, 10)...)
		s.is(err, sdk.ErrQuotaExceeded)
	}, topic.WithMaxCount(2))
}

func TestMakingRoomSparesOtherKeysAmongTheReceipts(t *testing.T) {
	runSite(t, "with and without a lease", func(s *site) {
		publishers := s.compete(4)
		lease, err := s.store.Grant(s.Context(), time.Hour)
		s.is(err, nil)
		others := map[string]int64{"t/receipts/2027/invoice": 0, "t/receipts/0": 0, "t/receipts/abc": lease.ID}
		for key, lease := range others {
			_, err = s.store.Put(s.Context(), key, nil, sdk.WithLease(lease))
			s.is(err, nil)
		}
		limit := machine.PrefixQuota{Prefix: "t/", Limit: machine.Amount{Bytes: 1 << 20, Keys: 5}}
		_, err = s.member.Propose(s.Context(), machine.SetQuota, limit.Encode(), auth.Root, 0)
		s.is(err, nil)

		_, err = publishers[0].Publish(s.Context(), make([][]byte, 10)...)
		s.is(err, sdk.ErrQuotaExceeded)
		for key := range others {
			s.equal(s.count(key), int64(1))
		}
	}, topic.WithMaxCount(2))
}

func TestMessagesWithAnAgeShareBoundedLeasesAndExpireInOrder(t *testing.T) {
	const age = 15 * time.Second
	run(t, "at 1,000 a second", func(r *rig) {
		for range 40 {
			publish(r.T, r.mine, make([]string, 100)...)
			pass(100 * time.Millisecond)
		}
		log, err := r.store.Get(r.Context(), "t/log/", sdk.WithPrefix(), sdk.WithKeysOnly())
		r.is(err, nil)
		keys := map[int64]int{}
		for _, kv := range log.KVs {
			if keys[kv.Lease]++; keys[kv.Lease] > 512 {
				r.Fatal("a lease has more than 512 keys")
			}
		}
		r.equal(len(keys) <= 12, true)

		pass(age - 5*time.Second)
		for range 80 {
			left, err := r.store.Get(r.Context(), "t/log/", sdk.WithPrefix(), sdk.WithLimit(1))
			r.is(err, nil)
			if left.Count > 0 {
				r.equal(left.KVs[0].Key, log.KVs[log.Count-left.Count].Key)
			}
			pass(100 * time.Millisecond)
		}
		r.equal(r.count("t/log/"), int64(0))
	}, topic.WithMaxAge(age))
}
