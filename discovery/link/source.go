package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

const (
	// A listing requests pageKeys keys at a time, or fewer if the response exceeds maxMessage.
	pageKeys   = 4096
	maxMessage = 32 << 20
	pageTime   = time.Minute
	// maxWitnessKey is the maximum length of a key that the cursor stores in its Witness field.
	maxWitnessKey = 1 << 10
)

// A source is a connection to the other cluster. It is safe for concurrent use.
type source struct {
	layout
	client      *sdk.Client
	dc, localDC string // the names of the source and the local data centre
	identity    string // the name under which the link is enrolled in the source, if it is

	stopMonitor func()
}

func (c *replicator) dial(ctx context.Context, endpoints []string, b *binding.Binding) (*source, error) {
	cfg := c.cfg.Source
	cfg.Endpoints, cfg.Internal.Binding = endpoints, b
	cfg.MaxMsgSize = cmp.Or(cfg.MaxMsgSize, maxMessage)
	client, err := sdk.Open(ctx, cfg)
	return &source{c.layout, client, c.cfg.DC, c.local.Name, c.cfg.SourceName, func() {}}, err
}

func (s *source) close() {
	s.stopMonitor()
	_ = s.client.Close()
}

// identify reads the source's identity and revision from a quorum. It returns an error if the
// cluster's name shows that it is the wrong cluster. The parameter known holds the identity that
// was recorded for the source earlier.
func (s *source) identify(ctx context.Context, known linkstate.Identity) (linkstate.Identity, error) {
	id, err := linkstate.Identify(ctx, s.client)
	// The link's user may be allowed to read only the replicated prefix. In that case, get the
	// identity from a read of that prefix.
	if errors.Is(err, sdk.ErrPermissionDenied) && !s.registry && known.ID == "" {
		var r sdk.GetResult
		r, err = s.client.Get(ctx, s.from, sdk.WithCountOnly())
		id = linkstate.IdentityOf(s.client, r.Header)
	}
	switch {
	case err != nil:
		return id, s.explain(err)
	case id.Name == s.localDC:
		return id, permanentf("the source is named %q, which is also this cluster's name: check the source's endpoints, and give each cluster its own name", id.Name)
	case id.Name != "" && id.Name != s.dc:
		return id, permanentf("the source is named %.63q, not %q: check the source's endpoints and the data centre name", id.Name, s.dc)
	}
	return id, nil
}

// explain adds a remedy to an authentication or permission error from the source.
func (s *source) explain(err error) error {
	switch {
	case !isDenied(err):
		return err
	case containsError(err, rpctypes.ErrGRPCAuthFailed):
		return fmt.Errorf("%s refuses the link: %w; correct --from-user or its password file", s.dc, err)
	case s.identity != "":
		return fmt.Errorf("%s refuses the link: %w",
			s.dc, s.withTokenRemedy(err, s.identity, "--dc "+s.localDC, s.from))
	case s.registry:
		return fmt.Errorf("%s refuses the link: %w; run 'muster ctl dc admit %s' there", s.dc, err, s.localDC)
	}
	return fmt.Errorf("%s refuses the link: %w; run %s there", s.dc, err,
		termescape.Command("muster ctl dc admit %s --keys %s", s.localDC, termescape.ShellWord(s.from)))
}

// withTokenRemedy adds the remedy to a cluster's denial of an enrolled link. If the cluster refuses
// the identity itself, err has the remedy already, but may lack the flags.
func (l layout) withTokenRemedy(err error, identity, flags, prefix string) error {
	if !l.registry {
		flags += " --keys " + termescape.ShellWord(prefix)
	}
	if errors.Is(err, sdk.ErrUnauthenticated) {
		return enroll.FillRights(err, enroll.Link, identity, flags)
	}
	return fmt.Errorf("%w; restart the link with a token from %s in that cluster", err,
		termescape.Command("muster ctl token create --for link --name %s %s", identity, flags))
}

// compare identifies the source and reports whether it was restored or replaced since the cursor
// was written.
func (s *source) compare(ctx context.Context, cursor linkstate.Cursor) (id linkstate.Identity, replaced bool, err error) {
	if id, err = s.identify(ctx, cursor.Source); err == nil {
		err = s.refuseCopies(ctx)
	}
	switch {
	case err != nil || cursor.Source == linkstate.Identity{}:
		return id, false, err
	case !id.Continues(cursor.Source):
		return id, true, nil
	case cursor.Source.Revision == 0:
		return id, false, nil
	}
	same, err := s.endsWith(ctx, cursor.Witness, cursor.Source.Revision)
	if errors.Is(err, sdk.ErrCompacted) {
		// The source has compacted the cursor's revision, so this check is impossible. The full
		// listing that follows compares the keys instead.
		return id, false, nil
	}
	return id, !same, s.explain(err)
}

// endsWith reports whether the change described by w was the last one under the source's replicated
// prefix, as of revision rev.
func (s *source) endsWith(ctx context.Context, w linkstate.Witness, rev int64) (bool, error) {
	later, err := s.client.Get(ctx, s.from, sdk.WithPrefix(), sdk.WithRev(rev), sdk.WithMinModRev(w.Revision+1), sdk.WithLimit(1), sdk.WithKeysOnly())
	if err != nil || len(later.KVs) > 0 || len(w.Key) == 0 {
		return len(later.KVs) == 0, err
	}
	r, err := s.client.Get(ctx, string(w.Key), sdk.WithRev(rev))
	kv, found := r.First()
	if err != nil || found || !w.Deleted {
		return found && !w.Deleted && kv.ModRevision == w.Revision && checksum(kv.Value) == w.Sum, err
	}
	r, err = s.client.Get(ctx, string(w.Key), sdk.WithRev(w.Revision-1), sdk.WithCountOnly())
	return r.Count > 0, err
}

func witnessOf(ev sdk.Event) linkstate.Witness {
	if len(ev.KV.Key) > maxWitnessKey {
		return linkstate.Witness{Revision: ev.KV.ModRevision}
	}
	return linkstate.Witness{Key: []byte(ev.KV.Key), Revision: ev.KV.ModRevision, Deleted: ev.Type == sdk.Delete, Sum: checksum(ev.KV.Value)}
}

func checksum(value []byte) uint16 { return uint16(crc32.ChecksumIEEE(value)) }

// refuseCopies returns an error if the requested keys are themselves replicas that the source
// copies from elsewhere. Replicating them again could form a loop. The check does not apply to
// registry links, and is skipped if permission is denied.
func (s *source) refuseCopies(ctx context.Context) error {
	if s.registry {
		return nil
	}
	copies, _, err := linkstate.KeyCopies(ctx, s.client)
	for _, other := range copies {
		if overlap(other.To, s.from) {
			return permanentf("%q overlaps %q, which %s replicates from %s: replicated keys cannot be replicated again; choose prefixes that do not overlap", s.from, other.To, s.dc, other.DC)
		}
	}
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return nil
	}
	return err
}

// scan reads all keys under prefix at revision rev, or at the current revision if rev is 0. It
// returns the revision that it read.
func scan(ctx context.Context, c paging.Store, prefix string, rev int64, each func(sdk.KV) error) (int64, error) {
	keys := paging.Range{
		Start: prefix, End: sdk.PrefixEnd(prefix), Limit: pageKeys, Rev: &rev, Timeout: pageTime, Shrink: true,
	}
	err := keys.Pages(ctx, c, func(kvs []sdk.KV) error {
		for _, kv := range kvs {
			if err := each(kv); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return rev, nil
}
