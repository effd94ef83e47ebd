// Package v3lockpb, which may change in any release, holds the generated messages and stubs of
// etcd's lock service.
package v3lockpb
