package sdk

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
)

// ErrStaleToken reports that a [Fence] has seen a greater token, so the lock has a new holder.
var ErrStaleToken = errors.New("sdk: stale fencing token; the lock has a newer holder")

// TokenHeader is the HTTP header that carries a token.
const TokenHeader = "Muster-Fencing-Token"

// A Fence protects a resource from former holders of a lock by remembering the greatest token that
// it has seen. Calls with the same token run concurrently; calls with different tokens never do. A
// call with a greater token cancels the running calls and waits for them to return. The zero Fence
// is ready to use.
//
// A Fence keeps its state in memory. A resource that outlives the process, such as a database, must
// store the token with the data and compare it in the same write. See examples/fencing/price.sh.
type Fence struct {
	mu struct {
		sync.Mutex
		greatest Token
		running  map[*fencedCall]struct{} // the running calls, which all have the same token
		holder   Token                    // the token of the running calls
		idle     chan struct{}            // closed when the last running call returns
	}
}

type fencedCall struct{ cancel context.CancelCauseFunc }

// Do calls fn and returns its error. If the fence has seen a token greater than t, Do returns
// [ErrStaleToken] instead. Before calling fn, Do waits until all calls with smaller tokens have
// returned, or until ctx ends. If a greater token arrives while fn runs, fn's context is canceled
// with the cause ErrStaleToken.
func (f *Fence) Do(ctx context.Context, t Token, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	call := &fencedCall{cancel}
	for {
		before, err := f.enter(call, t)
		if err != nil {
			return err
		}
		if before == nil {
			defer f.leave(call)
			return fn(ctx)
		}
		select {
		case <-before:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// enter registers c as a running call. If calls with an older token are still running, it does not
// register c. It cancels those calls instead, and returns a channel that is closed when they have
// all returned.
func (f *Fence) enter(c *fencedCall, t Token) (before <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if t.Less(f.mu.greatest) {
		return nil, staleAfter(t, f.mu.greatest)
	}
	f.mu.greatest = t
	if len(f.mu.running) > 0 && f.mu.holder != t {
		for stale := range f.mu.running {
			stale.cancel(staleAfter(f.mu.holder, t))
		}
		return f.mu.idle, nil
	}
	if len(f.mu.running) == 0 {
		f.mu.holder, f.mu.idle, f.mu.running = t, make(chan struct{}), make(map[*fencedCall]struct{})
	}
	f.mu.running[c] = struct{}{}
	return nil, nil
}

func (f *Fence) leave(c *fencedCall) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.mu.running, c)
	if len(f.mu.running) == 0 {
		close(f.mu.idle)
	}
}

func staleAfter(t, greater Token) error {
	return fmt.Errorf("%w: %v after %v", ErrStaleToken, t, greater)
}

// Handler wraps next in [Fence.Do], reading the token from [TokenHeader]. It responds with 409 if
// the token is stale, 428 if it is missing, and 400 if it is malformed.
func (f *Fence) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text := r.Header.Get(TokenHeader)
		if text == "" {
			http.Error(w, "send the lock's token in the header "+TokenHeader, http.StatusPreconditionRequired)
			return
		}
		t, err := ParseToken(text)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		err = f.Do(r.Context(), t, func(ctx context.Context) error {
			next.ServeHTTP(w, r.WithContext(ctx))
			return nil
		})
		if errors.Is(err, ErrStaleToken) {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	})
}
