package registrar

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// strictStore extends the fake store with permissions, a quota and a history ID.
type strictStore struct {
	*fake

	rules   sync.Mutex
	denied  []string         // services that may be neither read nor written
	refused map[string]error // the error that a put returns, by service
	full    bool
	history string
	puts    int
	log     strings.Builder
}

func newStrictStore() *strictStore { return &strictStore{fake: newFake(), refused: map[string]error{}} }

func (s *strictStore) change(fn func()) {
	s.rules.Lock()
	defer s.rules.Unlock()
	fn()
}

func (s *strictStore) Write(line []byte) (n int, err error) {
	s.change(func() { n, err = s.log.Write(line) })
	return n, err
}

func (s *strictStore) logged(text string) (n int) {
	s.change(func() { n = strings.Count(s.log.String(), text) })
	return n
}

func (s *strictStore) History() (id string) {
	s.change(func() { id = s.history })
	return id
}

// admit returns the error with which the store rejects a request for the given records and lease.
// It returns nil if the store accepts the request.
func (s *strictStore) admit(put bool, lease int64, refs ...registry.Ref) error {
	var attached []registry.Ref
	for ref, rec := range s.snapshot() {
		if lease != 0 && rec.Lease == lease {
			attached = append(attached, ref)
		}
	}
	s.rules.Lock()
	defer s.rules.Unlock()
	if put {
		s.puts++
	}
	for _, ref := range slices.Concat(refs, attached) {
		if slices.Contains(s.denied, ref.Svc) {
			return sdk.ErrPermissionDenied
		}
	}
	for _, ref := range refs {
		if err := s.refused[ref.Svc]; put && err != nil {
			return err
		}
	}
	if put && s.full {
		return sdk.ErrNoSpace
	}
	return nil
}

func (s *strictStore) Grant(ctx context.Context, ttl time.Duration) (sdk.Lease, error) {
	if err := s.admit(true, 0); err != nil {
		return sdk.Lease{}, err
	}
	return s.fake.Grant(ctx, ttl)
}

func (s *strictStore) KeepAlive(ctx context.Context, lease int64) (sdk.Lease, error) {
	if err := s.admit(false, lease); err != nil {
		return sdk.Lease{}, err
	}
	return s.fake.KeepAlive(ctx, lease)
}

func (s *strictStore) Keys(ctx context.Context, lease int64) ([]string, error) {
	if err := s.admit(false, lease); err != nil {
		return nil, err
	}
	return s.fake.Keys(ctx, lease)
}

func (s *strictStore) Revoke(ctx context.Context, lease int64) error {
	if err := s.admit(false, lease); err != nil {
		return err
	}
	return s.fake.Revoke(ctx, lease)
}

func (s *strictStore) Register(ctx context.Context, lease int64, regs ...registry.Registration) (int64, error) {
	var refs []registry.Ref
	for _, reg := range regs {
		refs = append(refs, reg.Instance.Ref())
	}
	if err := s.admit(true, lease, refs...); err != nil {
		return 0, err
	}
	return s.fake.Register(ctx, lease, regs...)
}

func (s *strictStore) SetHealth(ctx context.Context, lease int64, health map[registry.Ref]registry.Health) error {
	if err := s.admit(true, lease, sortedRefs(health)...); err != nil {
		return err
	}
	return s.fake.SetHealth(ctx, lease, health)
}

func (s *strictStore) Deregister(ctx context.Context, cause removal.Cause, lease int64, refs ...registry.Ref) error {
	if err := s.admit(false, 0, refs...); err != nil {
		return err
	}
	return s.fake.Deregister(ctx, cause, lease, refs...)
}

func (s *strictStore) Fetch(ctx context.Context, refs ...registry.Ref) (map[registry.Ref]registry.Record, error) {
	if err := s.admit(false, 0, refs...); err != nil {
		return nil, err
	}
	return s.fake.Fetch(ctx, refs...)
}

// open starts a registrar for the node h1 that writes its log to s. leaseFile may be empty.
func (s *strictStore) open(t *testing.T, leaseFile, services string, edit ...func(*Config)) *Registrar {
	t.Helper()
	cfg := config(t, bareConfig+"services: ["+services+"]")
	cfg.Lease.File = leaseFile
	for _, fn := range edit {
		fn(&cfg)
	}
	r, err := Open(t.Context(), cfg, Options{Store: s, Logger: slog.New(slog.NewTextHandler(s, nil)), ResumeDrain: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Abandon)
	return r
}
