// Package servers runs the etcd and kube-apiserver of KUBEBUILDER_ASSETS for a test.
package servers

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/cert"
)

// Prefix begins the key of every object in the store.
const Prefix = "/registry"

// Server is a running API server.
type Server struct {
	// Config has the identity of kube-apiserver's loopback client.
	Config   *rest.Config
	StoreURL string
	Stop     func()
}

// Upstream's tests share one etcd under many prefixes. Our prefix is fixed, so this maps each of
// theirs to the URL of a separate store.
var stores sync.Map

var servingPair = sync.OnceValues(func() (certificate, key []byte) {
	certificate, key, err := cert.GenerateSelfSignedCertKey("127.0.0.1", nil, nil)
	if err != nil {
		panic(err)
	}
	return certificate, key
})

// Start runs an API server. Servers with the same testPrefix have the same objects.
func Start(t testing.TB, testPrefix string, testFlags []string) (*Server, error) {
	storeURL, err := store(t, testPrefix)
	if err != nil {
		return nil, err
	}

	certificate, key := servingPair()
	port := nextPort()
	config := &rest.Config{
		Host:            fmt.Sprintf("https://127.0.0.1:%d", port),
		BearerToken:     rand.Text(),
		TLSClientConfig: rest.TLSClientConfig{CAData: certificate},
		QPS:             1000,
		Burst:           10000,
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, err
	}

	flags := []string{
		"--etcd-servers=" + storeURL,
		"--bind-address=127.0.0.1",
		fmt.Sprintf("--secure-port=%d", port),
		"--endpoint-reconciler-type=none",
		"--service-cluster-ip-range=10.0.0.0/16",
		"--service-account-issuer=https://foo.bar.example.com",
	}
	folder := t.TempDir()
	for flag, content := range map[string][]byte{
		"tls-cert-file":                    certificate,
		"tls-private-key-file":             key,
		"service-account-key-file":         key,
		"service-account-signing-key-file": key,
		"token-auth-file":                  []byte(config.BearerToken + ",system:apiserver,1,system:masters\n"),
	} {
		path := filepath.Join(folder, flag)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			return nil, err
		}
		flags = append(flags, "--"+flag+"="+path)
	}

	stop, err := launch(t, "kube-apiserver", append(flags, externalFlags(testFlags)...), func(ctx context.Context) bool {
		serves := func(path string) bool { return client.RESTClient().Get().AbsPath(path).Do(ctx).Error() == nil }
		return serves("/readyz") && serves("/api/v1/namespaces/default")
	})
	if err != nil {
		return nil, err
	}
	return &Server{Config: config, StoreURL: storeURL, Stop: stop}, nil
}

// store returns the URL of the store for a prefix, and starts the store at its first use.
func store(t testing.TB, testPrefix string) (string, error) {
	if url, ok := stores.Load(testPrefix); ok {
		return url.(string), nil
	}

	address := fmt.Sprintf("127.0.0.1:%d", nextPort())
	url := "http://" + address
	flags := []string{
		"--data-dir=" + t.TempDir(),
		"--listen-client-urls=" + url,
		"--advertise-client-urls=" + url,
		fmt.Sprintf("--listen-peer-urls=http://127.0.0.1:%d", nextPort()),
		"--unsafe-no-fsync",
		"--log-level=error",
	}
	_, err := launch(t, "etcd", flags, func(context.Context) bool {
		connection, err := net.Dial("tcp", address)
		return err == nil && connection.Close() == nil
	})
	if err != nil {
		return "", err
	}

	stores.Store(testPrefix, url)
	t.Cleanup(func() { stores.Delete(testPrefix) })
	return url, nil
}
