//go:build unix

package blob_test

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/testutil/s3test"
)

func testEmptyPages(t *testing.T, server *s3test.Server) {
	const pages, stall = 15, time.Second
	// An endpoint that ends in the bucket's name has two routes, so a probe precedes the listing.
	for _, c := range []struct {
		path  string
		cycle int
		want  error
	}{{"", pages + 1, nil}, {"/bucket", pages + 1, nil}, {"", 2, blob.ErrStalled}} {
		o := server.Options()
		o.Region, o.StallTimeout = "us-east-1", stall
		o.Endpoint = serve(t, func(w http.ResponseWriter, r *http.Request) {
			page, _ := strconv.Atoi(r.URL.Query().Get("continuation-token"))
			if page == pages {
				fmt.Fprint(w, "<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>")
				return
			}
			<-time.After(stall / 10)
			fmt.Fprintf(w, "<ListBucketResult><IsTruncated>true</IsTruncated>"+
				"<NextContinuationToken>%d</NextContinuationToken></ListBucketResult>", (page+1)%c.cycle)
		}) + c.path

		objects, err := open(t, "s3://bucket", o).List(t.Context(), "")
		if !errors.Is(err, c.want) || (err == nil && len(objects) != 1) {
			t.Errorf("%+v: got %v and %v", c, objects, err)
		}
	}
}
