package rpc

import (
	"context"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// Sweep cleans up after servers that have died: it deletes the keys of the calls that were waiting
// on them. It runs until ctx ends. Every server that calls [Register] should run Sweep with the
// same client. The client must be able to read _muster/waiting/.
//
// The function userOf returns the user who made a call. The function actAs returns a context whose
// requests run as a given user. If both are nil, the client itself needs permission to write the
// waiters' keys. If a waiting call has lost its permission, Sweep deletes its key as root, through
// actAs.
func Sweep(
	ctx context.Context, c *sdk.Client, userOf func(context.Context) string, actAs func(context.Context, string) context.Context,
) {
	waitqueue.SweepFor(ctx, c, waitqueue.Users{Of: userOf, As: actAs})
}
