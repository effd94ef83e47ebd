package security

import (
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestOperatorsAndAuditorsCanDoTheirWorkAndNoMore(t *testing.T) {
	t.Parallel()
	harness.StartRoleMatrix(t, harness.Muster).Check(t)
}
