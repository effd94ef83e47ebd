package security

import (
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestOperatorsAndAuditorsCanDoTheirWorkAndNoMore(t *testing.T) {
	slot.Parallel(t)
	harness.StartRoleMatrix(t, harness.Muster).Check(t)
}
