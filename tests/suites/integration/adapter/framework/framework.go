// Package framework replaces k8s.io/kubernetes/test/integration/framework.
package framework

import (
	"context"
	"os"
	"testing"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	upstream "k8s.io/kubernetes/test/integration/framework"
)

type TestServerSetup = upstream.TestServerSetup

var (
	AssertRequestResponseAsCBOR = upstream.AssertRequestResponseAsCBOR
	DefaultTestServerFlags      = upstream.DefaultTestServerFlags
	SharedEtcd                  = upstream.SharedEtcd
)

// EtcdMain only runs the tests, because a store starts with its API server.
func EtcdMain(tests func() int) {
	os.Exit(tests())
}

func StartTestServer(_ context.Context, t testing.TB, _ TestServerSetup) (kubernetes.Interface, *rest.Config, func()) {
	t.Fatal("the Go functions of a TestServerSetup cannot configure an external server")
	return nil, nil, nil
}
