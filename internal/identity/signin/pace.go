package signin

import (
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
)

// RetryKey is the trailer with which a member refuses a login because its queue is long. The value
// is the length of the queue in milliseconds.
const RetryKey = "muster-login-retry-ms"

const (
	firstPause = time.Second
	// maxPause is short enough that the last hosts of a fleet do not leave the members idle for long.
	maxPause = 8 * time.Second
)

// ErrBusy is the result of a login that the members had no time for before its deadline.
var ErrBusy = status.Error(codes.ResourceExhausted,
	"etcdserver: too many requests: many clients are logging in, and the members have not checked this password yet: try again")

// IsBusy reports whether err has the status of [ErrBusy].
func IsBusy(err error) bool {
	return err != nil && status.Convert(err).Message() == status.Convert(ErrBusy).Message()
}

// deferLogins pauses the account's logins after a member has sent a value for RetryKey. The pause
// is random, and grows with the member's queue and with each refusal.
func (a *Account) deferLogins(hint string) {
	ms, _ := strconv.ParseUint(hint, 10, 31) // 0 or the maximum if it is malformed
	limit := max(retry.Backoff{First: firstPause, Max: maxPause}.Delay(a.deferrals), min(time.Duration(ms)*time.Millisecond, maxPause))
	a.deferrals++
	a.notBefore.Store(new(time.Now().Add(limit/2 + rand.N(limit/2))))
}

// pause returns how long logins remain paused, which is not positive if they are not.
func (a *Account) pause() time.Duration {
	if t := a.notBefore.Load(); t != nil {
		return time.Until(*t)
	}
	return 0
}

// recentlyDeferred reports whether logins are paused, or were within the last maxPause.
func (a *Account) recentlyDeferred() bool {
	t := a.notBefore.Load()
	return t != nil && time.Since(*t) < maxPause
}

// awaitTurn waits until logins are no longer paused. If the pause outlasts ctx, it returns ErrBusy
// shortly before the deadline. It waits even then, so that a caller that retries does not spin.
//
// A login is sent however little time is left. Waiting for the next call instead would discard the
// jitter, because hosts that started together have their deadlines together.
func (a *Account) awaitTurn(ctx context.Context) (err error) {
	wait := a.pause()
	if wait <= 0 {
		return nil
	}
	if deadline, ok := ctx.Deadline(); ok {
		if left := time.Until(deadline); wait >= left {
			wait, err = left-min(left/8, time.Second), ErrBusy
		}
	}
	if !retry.Sleep(ctx, wait) {
		return ctx.Err()
	}
	return err
}
