package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// etcd's Snapshot method sends whatever data the member has. A linearizable read before it makes the
// member catch up with a quorum. A proxy may send the two calls to different members, so the snapshot
// also requires a leader, and must reach the revision of that read.

// An unconfirmedError says why a snapshot may lack acknowledged writes.
type unconfirmedError struct{ error }

// untilConfirmed calls save until a quorum confirms its data. It outlasts an election, and gives a
// proxy the chance to choose another member.
func (v *invocation) untilConfirmed(ctx context.Context, save func() error) error {
	const pause = 250 * time.Millisecond
	for deadline := time.Now().Add(v.g.commandTimeout); ; {
		err := save()
		reason, ok := errors.AsType[unconfirmedError](err)
		if !ok {
			return err
		}
		if time.Until(deadline) < pause || !retry.Sleep(ctx, pause) {
			return &failure{
				code: exitInterrupted,
				text: "no snapshot was saved, because no quorum confirms that the member's data is current: " +
					message(reason.error),
				hint: "use a member that has a quorum; to rescue this member's data, which may lack recent writes, " +
					"add --without-quorum and choose a new file name",
			}
		}
	}
}

func requireLeader(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
}

// confirmedRevision returns once a quorum has confirmed that the member at endpoint is current. It
// returns a revision that a snapshot must reach, or 0 if the answer has none.
func (v *invocation) confirmedRevision(ctx context.Context, client *sdk.Client, endpoint string) (int64, error) {
	conn, err := client.ConnTo(endpoint)
	if err != nil {
		return 0, err
	}
	read := metadata.AppendToOutgoingContext(requireLeader(ctx), musterpb.LearnerReadKey, "1")
	resp, err := call(read, v, pb.NewKVClient(conn).Range, &pb.RangeRequest{Key: []byte("health"), CountOnly: true})
	if errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner) {
		err = v.probeLearner(ctx, endpoint)
	}

	switch {
	case err == nil, errors.Is(err, sdk.ErrPermissionDenied): // permissions are checked after the confirmation
		return resp.GetHeader().GetRevision(), nil
	case errors.Is(err, sdk.ErrNoLeader):
	default:
		if _, unreachable := v.status(ctx, client, endpoint); unreachable != nil {
			return 0, err // --without-quorum would not help
		}
	}
	return 0, unconfirmedError{err}
}

// probeLearner has a learner of etcd confirm its data, which it does only over HTTP.
func (v *invocation) probeLearner(ctx context.Context, endpoint string) error {
	config, err := v.g.tlsConfig()
	if err != nil {
		return err
	}
	url := withScheme(endpoint, config != nil) + "/readyz/linearizable_read"
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}

	transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}
	r, err := (&http.Client{Timeout: v.g.commandTimeout, Transport: transport}).Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(io.LimitReader(r.Body, 200))
		return fmt.Errorf("%s: %s: %q", url, r.Status, strings.TrimSpace(string(body)))
	}
	return nil
}

// checkRevision returns an unconfirmedError if a snapshot file is older than the confirmed revision.
func checkRevision(fs vfs.FS, file string, confirmed int64) error {
	if confirmed == 0 {
		return nil
	}
	revision, err := snapshot.ReadRevision(fs, file)
	if err == nil && revision < confirmed {
		return unconfirmedError{fmt.Errorf("it has revision %d, but the cluster has %d", revision, confirmed)}
	}
	return err
}
