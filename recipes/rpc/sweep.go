package rpc

import (
	"context"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// Sweep deletes the keys of waiting calls whose server has died, until ctx ends. Every server that
// calls [Register] should run it with the same client. The client must be able to read
// _muster/waiting/.
//
// userOf returns the user of a call, and actAs returns a context whose requests run as that user.
// If both are nil, the client itself needs permission to write the waiters' keys. actAs is also
// called for the user root, to withdraw the key of a waiting call that has lost its permission.
func Sweep(
	ctx context.Context, c *sdk.Client, userOf func(context.Context) string, actAs func(context.Context, string) context.Context,
) {
	waitqueue.SweepFor(ctx, c, waitqueue.Users{Of: userOf, As: actAs})
}
