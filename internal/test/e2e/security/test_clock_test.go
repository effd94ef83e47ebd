package security

import (
	"bytes"
	"testing"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTheOrdinaryBinaryHasNoTestClock(t *testing.T) {
	slot.Parallel(t)
	if bytes.Contains(harness.Read(t, harness.Muster), []byte(certclock.Variable)) {
		t.Errorf("%s contains the name %s", harness.Muster, certclock.Variable)
	}
}
