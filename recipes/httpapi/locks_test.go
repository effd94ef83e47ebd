package httpapi_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestAHolderWithATrailingSlashIsNoForeignKey(t *testing.T) {
	r := newRig(t)
	lease := must.Get(r.client.Grant(r.ctx, time.Minute))
	refusalBehind := func(key string) string {
		must.Get(r.client.Put(r.ctx, key, nil, sdk.WithLease(lease.ID)))
		defer r.client.Delete(r.ctx, key)
		return r.want(409, "POST locks/jobs?wait=0").Error
	}

	equal(t, "the error", refusalBehind("jobs//5"), refusalBehind("jobs/5"))
}
