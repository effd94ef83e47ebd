package link

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

func TestMain(m *testing.M) {
	program.HideProfiles()
	os.Exit(m.Run())
}
