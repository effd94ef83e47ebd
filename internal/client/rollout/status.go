package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

// abandonedAfter is how long a rollout's next step may be overdue. It allows for clock skew.
const abandonedAfter = 4 * repeatAfter

// Status is the state of a key and its readers at one revision.
type Status struct {
	Key      string
	Cluster  uint64
	Revision int64
	// Stored is zero if the key does not exist.
	Stored configrecord.Value
	// Offer is the rollout in progress, and Ignored an offer that is not valid, for example after a
	// put or a restore. At most one is set.
	Offer, Ignored *configrecord.Offer
	// Readers is sorted by rank.
	Readers []Reader

	// exited holds the final reports of former readers, until their leases expire.
	exited []Reader
}

// A Reader is a process that follows a key.
type Reader struct {
	configrecord.Report
	// Record is the key of the report, and Rank its create revision.
	Record string
	Rank   int64
	// Malformed is true if the report cannot be decoded. Such a reader counts as silent.
	Malformed bool

	modified int64
}

// String returns the reader's host and program.
func (r Reader) String() string {
	if r == (Reader{}) {
		return "an unknown reader"
	}
	if r.Malformed {
		return "the malformed report " + strconv.Quote(r.Record)
	}
	return r.Host + " " + r.Program
}

// Abandoned reports whether a rollout is in progress whose next step is long overdue.
func (s Status) Abandoned(now time.Time) bool {
	return s.Offer != nil && now.Sub(time.Unix(s.Offer.Due, 0)) > abandonedAfter
}

// Silent returns the readers that have yet to answer the rollout's current step.
func (s Status) Silent() []Reader {
	if s.Offer == nil {
		return nil
	}
	return filter(s.Readers, func(r Reader) bool { return s.Offer.Asks(r.Rank) && r.Step != s.Offer.Step })
}

// Unreturned reports whether r's report still refers to a withdrawn offer. That is briefly true of a
// healthy reader too.
func (s Status) Unreturned(r Reader) bool {
	return s.Offer == nil && s.Stored.Revision != 0 && max(r.Step, r.Using) > s.Stored.Revision
}

// Using returns the readers that use a revision of the key, or the offer with that ID.
func (s Status) Using(revision int64) []Reader {
	return filter(s.Readers, func(r Reader) bool { return r.Using == revision })
}

// upTo returns the readers with at most the given rank.
func (s Status) upTo(rank int64) []Reader {
	return filter(s.Readers, func(r Reader) bool { return r.Rank <= rank })
}

// admitted returns the readers that may use the offer.
func (s Status) admitted() []Reader {
	return filter(s.Readers, func(r Reader) bool { return s.Offer.Admits(r.Rank) })
}

// asked returns the readers that must answer o. In a withdrawal, those have been admitted.
func (s Status) asked(o *configrecord.Offer) []Reader {
	return filter(s.Readers, func(r Reader) bool { return o.Asks(r.Rank) })
}

// participants returns the readers that joined before the offer, or have been admitted since.
func (s Status) participants(o *configrecord.Offer) []Reader {
	return filter(s.Readers, func(r Reader) bool { return r.Rank <= o.ID || o.Admits(r.Rank) })
}

func filter(readers []Reader, keep func(Reader) bool) []Reader {
	return slices.DeleteFunc(slices.Clone(readers), func(r Reader) bool { return !keep(r) })
}

// Read returns the status of key. It fails unless the caller may read the key itself, because a
// reader's error may quote the value.
func Read(ctx context.Context, c *sdk.Client, key string) (Status, error) {
	if err := configrecord.CheckKey(key); err != nil {
		return Status{}, err
	}

	r, err := c.Txn(ctx, sdk.Txn{Then: statusOps(key)})
	if err != nil {
		return Status{}, fmt.Errorf("read %s and its records under %s: %w", key, configrecord.Root, err)
	}
	return parseStatus(key, r), nil
}

func statusOps(key string) []sdk.Op {
	return viewOps(key, sdk.OpGet(configrecord.ReportPrefix(key), sdk.WithPrefix()))
}

// parseStatus decodes the result of a transaction that ends with statusOps.
func parseStatus(key string, r sdk.TxnResult) Status {
	v, reports := parseView(r)
	return NewStatus(key, r.Header.Revision, v, reports)
}

// NewStatus builds a status from records that were read at one revision. It ignores v.Rank.
func NewStatus(key string, revision int64, v configrecord.View, reports []sdk.KV) Status {
	s := Status{Key: key, Cluster: v.Cluster, Revision: revision, Stored: v.Stored}
	if v.Offer.ValidFor(v.Cluster, v.Stored.Revision) {
		s.Offer = v.Offer
	} else {
		s.Ignored = v.Offer
	}

	for _, kv := range reports {
		if kv.Lease == 0 {
			continue // no reader wrote it, and it would block every rollout
		}
		report, ok := configrecord.ParseReport(kv.Value)
		r := Reader{Report: report, Record: kv.Key, Rank: kv.CreateRevision, Malformed: !ok, modified: kv.ModRevision}
		if r.Exited {
			s.exited = append(s.exited, r)
		} else {
			s.Readers = append(s.Readers, r)
		}
	}
	slices.SortStableFunc(s.Readers, func(a, b Reader) int { return cmp.Compare(a.Rank, b.Rank) })
	return s
}

// viewOps returns the reads of a key, its offer and the given reports.
func viewOps(key string, reports sdk.Op) []sdk.Op {
	return []sdk.Op{sdk.OpGet(key), sdk.OpGet(configrecord.OfferKey(key)), reports}
}

// parseView decodes a transaction that ends with viewOps. It does not set the rank.
func parseView(r sdk.TxnResult) (v configrecord.View, reports []sdk.KV) {
	results := r.Results[len(r.Results)-3:]
	v = configrecord.View{Cluster: r.Header.ClusterID, Stored: storedValue(*results[0].Get)}
	if kv, ok := results[1].Get.First(); ok {
		v.Offer = configrecord.ParseOffer(kv.Value, kv.CreateRevision, kv.ModRevision)
	}
	return v, results[2].Get.KVs
}

func storedValue(r sdk.GetResult) configrecord.Value {
	kv, _ := r.First()
	return configrecord.Value{Data: kv.Value, Revision: kv.ModRevision}
}
