package line

import (
	"context"
	"errors"
	"fmt"
)

// withContextError makes err match the error and the cause of ctx, if ctx has ended.
func withContextError(ctx context.Context, err error) error {
	for _, reason := range []error{context.Cause(ctx), ctx.Err()} {
		if reason != nil && !errors.Is(err, reason) {
			err = fmt.Errorf("%w: %w", reason, err)
		}
	}
	return err
}
