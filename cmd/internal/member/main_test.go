package member

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMain(m *testing.M) {
	slot.LiftLimit()
	goleak.VerifyTestMain(m)
}
