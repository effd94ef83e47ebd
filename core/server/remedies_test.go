package server

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDamageIsPermanentUnlessASystemCallFailed(t *testing.T) {
	slot.Parallel(t)
	for err, want := range map[error]bool{
		node.ErrOldData:       true,
		keyring.ErrDamaged:    true,
		checkpoint.ErrCorrupt: true,
		syscall.ENOSPC:        false,

		fmt.Errorf("%w: %w", checkpoint.ErrCorrupt, syscall.EIO): false,
	} {
		if got := errors.Is(markPermanent(err), config.ErrInvalid); got != want {
			t.Errorf("%v: got permanent = %v, want %v", err, got, want)
		}
	}
}
