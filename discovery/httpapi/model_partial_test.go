package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// This file contains the steps of the model test in which a client sees only part of the registry,
// because the member that it reads from lags or because the client lacks a permission.

// lagging is a source that can show an earlier snapshot for a while.
type lagging struct {
	Source
	past  []*catalog.Snapshot // one for each step
	shown atomic.Pointer[catalog.Snapshot]
}

func (l *lagging) Snapshot() *catalog.Snapshot {
	if s := l.shown.Load(); s != nil {
		return s
	}
	return l.Source.Snapshot()
}

// connectBehind resumes a stream at a member that lags by some steps, and then lets the member
// catch up.
func (m *registryModel) connectBehind(t *testing.T, r *reader, steps int) error {
	m.source.shown.Store(m.source.past[max(0, len(m.source.past)-1-steps)])
	if err := m.connect(t, r); err != nil {
		return err
	}
	m.source.shown.Store(nil)
	m.api.hub.wake(nil, true)
	return m.settle(r, m.source.Snapshot().Rev())
}

// restricted looks up a service several times, each time with one key prefix forbidden. The
// statuses in the response must not reveal the contents of the forbidden keys.
func (m *registryModel) restricted(t *testing.T, of registry.Ref) error {
	of.ID = ""
	for closed, secret := range map[string]string{
		of.HealthKey(): "WARNING CRITICAL", of.OverrideKey(): "MAINTENANCE",
		registry.NodeOverrideKey(""): "MAINTENANCE", registry.SuspectMark: "SUSPECT",
	} {
		mux := http.NewServeMux()
		api := New(Config{Source: m.source, Client: m.store.Client, Permit: func(_ context.Context, prefix string) error {
			if strings.HasPrefix(closed, prefix) {
				return sdk.ErrPermissionDenied
			}
			return nil
		}})
		if err := api.Mount(func(pattern string, h http.Handler) error { mux.Handle(pattern, h); return nil }); err != nil {
			return err
		}
		var s Service
		r := get(t, mux, "/v1/services/"+of.Svc+"?status=any")
		if json.Unmarshal(r.Body.Bytes(), &s) != nil || len(s.Instances) != len(m.all[of.Svc]) {
			return fmt.Errorf("without %s: %d %s", closed, r.Code, r.Body)
		}
		for _, i := range s.Instances {
			if strings.Contains(secret, i.Status) || i.Serving != m.wants(wanted{service: of.Svc}, m.all[of.Svc][i.ID]) {
				return fmt.Errorf("without %s, %s is shown as %s, serving: %t", closed, i.ID, i.Status, i.Serving)
			}
		}
	}
	return nil
}
