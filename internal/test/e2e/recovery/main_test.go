package recovery

import (
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
