package rpc

import (
	"context"

	"github.com/musterhq/muster/recipes/internal/line"
	"github.com/musterhq/muster/sdk"
)

// Sweep deletes the keys of waiting calls whose server has died, until ctx ends. Every server that
// calls [Register] should run it with the same client. It needs access to /muster/waiting/ and to
// the waiters' keys, and does nothing without.
func Sweep(ctx context.Context, c *sdk.Client) { line.Sweep(ctx, c) }
