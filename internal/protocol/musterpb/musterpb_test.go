package musterpb

import (
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// The bytes come from the hand-written encoders of release 0.4.0.
func TestMessagesHaveTheReleasedBytes(t *testing.T) {
	quota := &PrefixQuota{Prefix: []byte("/\xff"), LimitBytes: -1, LimitKeys: 3, UsedBytes: 4, UsedKeys: 5, BaseBytes: 6, BaseKeys: 7}
	const quotaBytes = "\x0a\x02/\xff\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x18\x03\x20\x04\x28\x05\x30\x06\x38\x07"
	for released, m := range map[string]proto.Message{
		quotaBytes:              quota,
		"\x12\x19" + quotaBytes: &PrefixQuotas{Quotas: []*PrefixQuota{quota}},

		"\x08\x07\x12\x0ctwelve bytes": &BackupRequest{Index: 7, Digest: []byte("twelve bytes")},
		"\x08\x03\x10\x02\x18\x03\x20\x04\x28\x05\x30\x06\x38\x01\x40\x08\x4a\x05\xac\x02\x02\x01\x00\x52\x01h": &BackupResponse{
			Refusal: BackupResponse_DIVERGED, Applied: 2, Revision: 3, MaxTime: 4, Lineage: 5, History: 6, HasLeader: true, Size: 8,
			Data: []byte("\xac\x02\x02\x01\x00"), Check: []byte("h"),
		},
		"\x08\x01": &BackupResponse{Refusal: BackupResponse_BEHIND},
		"\x08\x02": &BackupResponse{Refusal: BackupResponse_RELEASED},
	} {
		if got, err := proto.Marshal(m); err != nil || string(got) != released {
			t.Errorf("%v: got %q, %v; want %q", m, got, err, released)
		}
		const laterField = "\x58\x01"
		got := m.ProtoReflect().New().Interface()
		if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal([]byte(released+laterField), got); err != nil || !proto.Equal(got, m) {
			t.Errorf("%q: got %v, %v; want %v", released, got, err, m)
		}
	}
}

func TestMethodsHaveTheReleasedNames(t *testing.T) {
	for name, c := range map[string]struct {
		desc    grpc.ServiceDesc
		methods []string
	}{
		"musterpb.Quota":    {Quota_ServiceDesc, []string{"QuotaSet", "QuotaRemove", "QuotaList"}},
		"musterpb.Backup":   {Backup_ServiceDesc, []string{"Log", "Base"}},
		"musterpb.Queue":    {Queue_ServiceDesc, []string{"Dispatch"}},
		"musterpb.Sequence": {Sequence_ServiceDesc, []string{"Append", "Resolve"}},
		"musterpb.Registry": {Registry_ServiceDesc, []string{"Follow"}},
		"musterpb.Presence": {Presence_ServiceDesc, []string{"Hold"}},
		"musterpb.Enrollment": {Enrollment_ServiceDesc, []string{
			"TokenCreate", "TokenList", "TokenRevoke", "IdentityList", "IdentityRevoke",
			"TrustStatus", "TrustAdvance", "TrustAdopt", "TrustExport", "TrustExported", "TrustLifetime",
		}},
	} {
		var got []string
		for _, m := range c.desc.Methods {
			got = append(got, m.MethodName)
		}
		for _, s := range c.desc.Streams {
			got = append(got, s.StreamName)
		}
		for _, m := range c.methods {
			if c.desc.ServiceName != name || !slices.Contains(got, m) {
				t.Errorf("%s/%s is missing: %s has %v", name, m, c.desc.ServiceName, got)
			}
		}
	}
}

func TestNothingIsRegisteredGlobally(t *testing.T) {
	if n := protoregistry.GlobalFiles.NumFilesByPackage("musterpb"); n != 0 || files.NumFiles() == 0 {
		t.Errorf("%d files are registered globally, and %d privately: generate the code with `make proto`", n, files.NumFiles())
	}
	protoregistry.GlobalTypes.RangeMessages(func(m protoreflect.MessageType) bool {
		if d := m.Descriptor(); d.ParentFile().Package() == "musterpb" {
			t.Errorf("%s is registered globally", d.FullName())
		}
		return true
	})
}
