package agent

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMain(m *testing.M) {
	program.HideProfiles()
	slot.LiftLimit()
	os.Exit(m.Run())
}
