// Command kube-load runs one job of tests/bench/api with client-go. Any failed request ends it.
//
// Before and after the measured part it prints a line and waits for one, so that the caller can read
// the servers' clocks. The second line is JSON with the count of requests or events.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"sync"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	coordinationv1 "k8s.io/client-go/kubernetes/typed/coordination/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

var (
	kubeconfig = flag.String("kubeconfig", "", "names the server and its authority")
	tokenFile  = flag.String("token-file", "", "the credential")
	namespace  = flag.String("namespace", "default", "of pods and events")
	count      = flag.Int("count", 1, "pods, or renewals")
	callers    = flag.Int("clients", 16, "requests in flight, each on its own connection")
	watchers   = flag.Int("watchers", 0, "watches of the pods; each must get one event for each request")
	media      = flag.String("media", "application/vnd.kubernetes.protobuf", "of requests and responses")

	ctx = context.Background()
)

type client struct {
	pods   corev1.PodInterface
	events corev1.EventInterface
	leases coordinationv1.LeaseInterface
}

// A job sends its nth request.
type job func(c client, n int)

var jobs = map[string]job{
	"create": func(c client, n int) { must(c.pods.Create(ctx, pod(n), meta.CreateOptions{})) },
	"get":    func(c client, n int) { must(c.pods.Get(ctx, name(n), meta.GetOptions{})) },
	"patch": func(c client, n int) {
		patch := fmt.Appendf(nil, `{"metadata":{"annotations":{"touched":"%d"}}}`, time.Now().UnixNano())
		must(c.pods.Patch(ctx, name(n), types.MergePatchType, patch, meta.PatchOptions{}))
	},
	"bind":       func(c client, n int) { check(c.pods.Bind(ctx, binding(n), meta.CreateOptions{})) },
	"event":      func(c client, n int) { must(c.events.Create(ctx, event(n), meta.CreateOptions{})) },
	"running":    patchStatus(true),
	"terminated": patchStatus(false),
	"delete":     func(c client, n int) { check(c.pods.Delete(ctx, name(n), meta.DeleteOptions{})) },
	"remove":     func(c client, n int) { check(c.pods.Delete(ctx, name(n), *meta.NewDeleteOptions(0))) },
	"list": func(c client, _ int) {
		if listed := len(must(c.pods.List(ctx, meta.ListOptions{})).Items); listed != *count {
			log.Fatalf("the list has %d of %d pods", listed, *count)
		}
	},
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	time.AfterFunc(10*time.Minute, func() { log.Fatal("the job does not end") })
	clients := make([]client, *callers)
	for nth := range clients {
		clients[nth] = connect()
	}
	send, requests := jobs[flag.Arg(0)], *count
	switch {
	case flag.Arg(0) == "list":
		requests = 1
	case flag.Arg(0) == "renew":
		send = renewals(clients)
	case send == nil:
		log.Fatalf("there is no job %q", flag.Arg(0))
	}
	var running sync.WaitGroup
	for nth := range *watchers {
		running.Go(watcher(clients[nth%len(clients)], requests))
	}
	pause("ready")
	for nth, c := range clients {
		running.Go(func() {
			for n := nth; n < requests; n += len(clients) {
				send(c, n)
			}
		})
	}
	running.Wait()
	pause(fmt.Sprintf(`{"count":%d}`, requests*max(1, *watchers)))
}

// connect returns when the handshake is over.
func connect() client {
	// A token, since kube-apiserver would verify a client certificate for every request.
	config := rest.AnonymousClientConfig(must(clientcmd.BuildConfigFromFlags("", *kubeconfig)))
	config.BearerTokenFile = *tokenFile
	config.QPS, config.ContentType, config.UserAgent = -1, *media, "kube-load"
	// Without a dialer of its own, client-go would share one connection.
	config.Dial = new(net.Dialer).DialContext
	http := must(rest.HTTPClientFor(config))
	core := must(corev1.NewForConfigAndClient(config, http))
	must(core.Namespaces().Get(ctx, *namespace, meta.GetOptions{}))
	leases := must(coordinationv1.NewForConfigAndClient(config, http)).Leases("kube-node-lease")
	return client{core.Pods(*namespace), core.Events(*namespace), leases}
}

// watcher opens a watch, and returns the function that awaits its events.
func watcher(c client, events int) func() {
	now := must(c.pods.List(ctx, meta.ListOptions{Limit: 1})).ResourceVersion
	stream := must(c.pods.Watch(ctx, meta.ListOptions{ResourceVersion: now}))
	return func() {
		for seen := range events {
			if event, open := <-stream.ResultChan(); !open || event.Type == watch.Error {
				log.Fatalf("a watch has ended after %d events: %v", seen, event.Object)
			}
		}
	}
}

// renewals gives each client a Lease, which it updates as a kubelet does: without reading it again.
func renewals(clients []client) job {
	var renew []func()
	for nth, c := range clients {
		last := must(c.leases.Create(ctx, lease(nth), meta.CreateOptions{}))
		renew = append(renew, func() {
			last.Spec.RenewTime = new(meta.NowMicro())
			last = must(c.leases.Update(ctx, last, meta.UpdateOptions{}))
		})
	}
	return func(_ client, n int) { renew[n%len(renew)]() }
}

func patchStatus(running bool) job {
	return func(c client, n int) {
		patch := status(n, running)
		must(c.pods.Patch(ctx, name(n), types.StrategicMergePatchType, patch, meta.PatchOptions{}, "status"))
	}
}

func pause(line string) {
	fmt.Println(line)
	must(fmt.Scanln())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
