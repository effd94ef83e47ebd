package settings

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMain(m *testing.M) {
	slot.LiftLimit()
	m.Run()
}
