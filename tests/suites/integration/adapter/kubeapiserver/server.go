// Package testing replaces k8s.io/kubernetes/cmd/kube-apiserver/app/testing.
package testing

import (
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	upstream "k8s.io/kubernetes/cmd/kube-apiserver/app/testing"

	"programs/adapter/servers"
)

type (
	TearDownFunc = upstream.TearDownFunc
	TestServer   = upstream.TestServer
	// TestServerInstanceOptions has no fields, so that a test which sets one does not compile.
	TestServerInstanceOptions struct{}
)

func NewDefaultTestServerOptions() *TestServerInstanceOptions {
	return &TestServerInstanceOptions{}
}

func StartTestServer(t testing.TB, _ *TestServerInstanceOptions, flags []string, storage *storagebackend.Config) (TestServer, error) {
	server, err := servers.Start(t, storage.Prefix, flags)
	if err != nil {
		// Some tests use the server before they check the error, and would panic.
		t.Fatal(err)
	}
	// As kube-apiserver's loopback client.
	server.Config.ContentType = runtime.ContentTypeProtobuf

	store, _, err := upstream.GetEtcdClients(storagebackend.TransportConfig{ServerList: []string{server.StoreURL}})
	if err != nil {
		return TestServer{}, err
	}
	t.Cleanup(func() { _ = store.Close() })

	return TestServer{
		ClientConfig:      server.Config,
		TearDownFn:        server.Stop,
		EtcdClient:        store,
		EtcdStoragePrefix: servers.Prefix,
	}, nil
}

func StartTestServerOrDie(t testing.TB, options *TestServerInstanceOptions, flags []string, storage *storagebackend.Config) *TestServer {
	server, err := StartTestServer(t, options, flags, storage)
	if err != nil {
		t.Fatal(err)
	}
	return &server
}
