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

func TestEtcdsClientsSeeAHolderWithATrailingSlash(t *testing.T) {
	r := newRig(t)
	for _, path := range []string{"locks/jobs", "elections/jobs"} {
		for _, later := range []string{path + "%2F", path} {
			held := r.want(200, "POST "+path+"%2F")
			// Given the name jobs/, etcd's clients wait for the keys under jobs//.
			seen, _ := must.Get(r.client.Get(r.ctx, "jobs//", sdk.WithPrefix())).First()
			equal(t, "the key that etcd's clients wait for", seen.Key, held.Key)

			r.want(409, "POST "+later+"?wait=0")
			equal(t, "the holder", r.want(200, "GET "+later).Key, held.Key)
			equal(t, "the renewed key", r.want(200, "POST "+later+"/renew?lease="+held.Lease).Key, held.Key)
			r.want(204, "DELETE "+later+"?lease="+held.Lease)
		}
	}
}

func TestANameWithATrailingSlashSharesTheLockOfThePlainName(t *testing.T) {
	r := newRig(t)
	held := r.want(200, "POST locks/jobs")
	r.want(409, "POST locks/jobs%2F?wait=0")
	next := r.later(200, "POST locks/jobs%2F")
	r.awaitKeys("jobs/", 2)

	r.want(200, "POST locks/jobs%2F/renew?lease="+held.Lease)
	r.want(204, "DELETE locks/jobs%2F?lease="+held.Lease)
	r.want(204, "DELETE locks/jobs%2F?lease="+(<-next).Lease)
}
