package sdk_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/sdk"
)

func TestTokenStringRoundTrip(t *testing.T) {
	for _, want := range []sdk.Token{{}, {Epoch: 3, Revision: 1 << 40}} {
		if got, err := sdk.ParseToken(want.String()); err != nil || got != want {
			t.Errorf("%v became %v, %v", want, got, err)
		}
	}
	for _, text := range []string{"", "7", "1.", ".1", "1.2.3", "-1.2", "1.-2", "1.+2", "a.b", "1.99999999999999999999"} {
		if got, err := sdk.ParseToken(text); !errors.Is(err, sdk.ErrInvalid) {
			t.Errorf("%q: %v, %v; want ErrInvalid", text, got, err)
		}
	}
}

func TestFenceRejectsAndCancelsStaleHolders(t *testing.T) {
	var f sdk.Fence
	none := func(context.Context) error { return nil }
	var ended atomic.Int32
	var wg sync.WaitGroup
	for range 2 { // calls with the same token may run concurrently
		inside := make(chan struct{})
		wg.Go(func() {
			err := f.Do(t.Context(), sdk.Token{Revision: 5}, func(ctx context.Context) error {
				close(inside)
				<-ctx.Done()
				ended.Add(1)
				return context.Cause(ctx)
			})
			if !errors.Is(err, sdk.ErrStaleToken) {
				t.Errorf("the earlier holder's work ended with %v; want ErrStaleToken", err)
			}
		})
		<-inside
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := f.Do(canceled, sdk.Token{Revision: 4}, none); !errors.Is(err, sdk.ErrStaleToken) {
		t.Errorf("a lesser token: %v; want ErrStaleToken", err)
	}
	if err := f.Do(t.Context(), sdk.Token{Revision: 7}, func(context.Context) error {
		if ended.Load() != 2 {
			t.Error("the later holder runs concurrently with the earlier one")
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
	wg.Wait()
	if err := f.Do(t.Context(), sdk.Token{Revision: 5}, none); !errors.Is(err, sdk.ErrStaleToken) {
		t.Errorf("the earlier holder afterwards: %v; want ErrStaleToken", err)
	}
	if err := f.Do(t.Context(), sdk.Token{Epoch: 1, Revision: 2}, none); err != nil {
		t.Errorf("a holder after a restore: %v", err)
	}
}

func TestFenceHandlerStatusCodes(t *testing.T) {
	var f sdk.Fence
	h := f.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	for _, step := range []struct {
		token string
		want  int
	}{
		{"", http.StatusPreconditionRequired},
		{"x", http.StatusBadRequest},
		{"0.7", http.StatusNoContent},
		{"0.7", http.StatusNoContent},
		{"0.6", http.StatusConflict},
		{"0.8", http.StatusNoContent},
		{"0.7", http.StatusConflict},
	} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
		r.Header.Set(sdk.TokenHeader, step.token)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if w.Code != step.want {
			t.Errorf("token %q: %d %s; want %d", step.token, w.Code, w.Body, step.want)
		}
	}
}
