package ctl

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func serveHTTP(t *testing.T, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func TestInspectorDoesNotWaitForAFrozenEndpoint(t *testing.T) {
	slot.Parallel(t)
	frozen := serveHTTP(t, func(_ http.ResponseWriter, q *http.Request) { <-q.Context().Done() })
	outdated := serveHTTP(t, http.NotFound)
	healthy := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"rev": 7, "quorum": true}`) })
	in := &inspector{g: &globals{endpoints: []string{frozen, outdated, healthy}, commandTimeout: time.Hour}}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var found inspect.Moment
	if err := in.get(ctx, "moment", nil, &found); err != nil || found.Rev != 7 || in.next != 2 {
		t.Errorf("got %+v and %v from endpoint %d", found, err, in.next)
	}
	cancel()
	if err := in.get(ctx, "moment", nil, &found); err == nil || strings.Count(err.Error(), "canceled") != 3 {
		t.Errorf("got %v, want an error for each endpoint", err)
	}
}

func TestInspectorPrefersAQuorum(t *testing.T) {
	slot.Parallel(t)
	probed := make(chan struct{}, 8)
	isolated := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"quorum": false}`)
		probed <- struct{}{}
	})
	slow := serveHTTP(t, func(w http.ResponseWriter, q *http.Request) {
		select {
		case <-probed:
			<-time.After(headStart) // network delay
			fmt.Fprint(w, `{"quorum": true}`)
		case <-q.Context().Done():
		}
	})
	frozen := serveHTTP(t, func(_ http.ResponseWriter, q *http.Request) { <-q.Context().Done() })
	in := &inspector{g: &globals{commandTimeout: testTimeout}}
	for _, endpoints := range [][]string{{slow, isolated}, {isolated, frozen}} {
		if i, errs := in.firstToRespond(t.Context(), endpoints); i != 0 || errs != nil {
			t.Errorf("of %v, got endpoint %d and %v", endpoints, i, errs)
		}
	}
}

func TestInspectorNamesARefusedCertificate(t *testing.T) {
	slot.Parallel(t)
	reason := fmt.Errorf("%w: client:anne was revoked", authn.ErrCertificate)
	endpoint := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
		httpx.WriteJSON(w, http.StatusUnauthorized, inspect.Unauthorized(reason))
	})
	err := (&inspector{g: &globals{endpoints: []string{endpoint}}}).get(t.Context(), "moment", nil, nil)
	if !errors.Is(err, sdk.ErrUnauthenticated) || message(err) != reason.Error() {
		t.Errorf("got %v", err)
	}
}
