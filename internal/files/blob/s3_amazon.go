package blob

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// errRedirected makes the client repeat a request, which then goes to the bucket's region.
var errRedirected = errors.New("the global endpoint of Amazon S3 redirects to the bucket's region")

// An amazonHost keeps requests at a configured name of Amazon S3. The client would replace that
// name with one from its own table of regions.
type amazonHost struct {
	name      string
	subdomain string // "BUCKET.", or empty if the bucket is in the path
	global    bool
	// redirected is set once the global name has answered that it does not serve the bucket.
	redirected atomic.Bool
}

// newAmazonHost returns nil for a route whose host the client keeps. It also does for S3 Express,
// where the bucket's name determines the host.
func newAmazonHost(scheme string, r route, bucket, region string) (*amazonHost, error) {
	u := url.URL{Scheme: scheme, Host: r.host}
	if !s3utils.IsAmazonEndpoint(u) || s3utils.IsAmazonExpressRegionalEndpoint(u) || s3utils.IsS3ExpressBucket(bucket) {
		return nil, nil
	}
	name := u.Hostname()
	h := &amazonHost{name: r.host, global: name == "s3.amazonaws.com" || name == "s3-external-1.amazonaws.com"}
	if scheme == "https" && u.Port() == "443" || scheme == "http" && u.Port() == "80" {
		h.name = name
	}
	if r.style == minio.BucketLookupDNS || s3utils.IsVirtualHostSupported(u, bucket) {
		h.subdomain = bucket + "."
	}

	switch accelerated := strings.HasPrefix(name, "s3-accelerate."); {
	case accelerated && strings.Contains(bucket, "."):
		return nil, fmt.Errorf("%s serves no bucket with a dot in its name: give the region's endpoint", name)
	case accelerated && region == "":
		return nil, fmt.Errorf("%s needs the bucket's region: give it in --s3-region", name)
	case h.global && (strings.HasPrefix(region, "us-gov-") || strings.HasPrefix(region, "cn-")):
		return nil, fmt.Errorf("%s does not serve the region %s: give that region's endpoint, or none", name, region)
	}
	return h, nil
}

// hostFor returns the host for a request that is signed for region.
func (h *amazonHost) hostFor(region string) string {
	if h.redirected.Load() {
		return h.subdomain + "s3." + region + ".amazonaws.com"
	}
	return h.subdomain + h.name
}

// follow reports whether the global name has sent a request on to the bucket's region, and then sends
// later ones there. It does so for new buckets, for those in the path, and for regions that have
// opened since 2019.
func (h *amazonHost) follow(r *http.Request, response *http.Response) bool {
	// The client understands the errors of its own query for the region.
	if !h.global || r.URL.Host != h.subdomain+h.name || r.URL.Query().Has("location") {
		return false
	}
	switch response.StatusCode {
	case http.StatusMovedPermanently, http.StatusTemporaryRedirect:
	case http.StatusBadRequest:
		if !bytes.Contains(peekBody(response), []byte("IllegalLocationConstraintException")) {
			return false
		}
	default:
		return false
	}
	h.redirected.Store(true)
	return true
}
