// The fabric8 client and the official Java client, each set up by the kubeconfig alone.

import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.kubernetes.client.openapi.apis.CoreV1Api;
import io.kubernetes.client.openapi.apis.EventsV1Api;
import io.kubernetes.client.util.Config;

public class Session {
  public static void main(String[] arguments) throws Exception {
    fabric8();
    official();
    // The official client's idle connections would keep the process for a minute.
    System.exit(0);
  }

  static void fabric8() {
    try (var client = new KubernetesClientBuilder().build()) {
      say("fabric8, paths", client.rootPaths().getPaths().contains("/apis/apps/v1"));
      var nodes = client.nodes().list().getItems().stream();
      say("fabric8, nodes", nodes.map(node -> node.getMetadata().getName()).toList());
      var events = client.events().v1().events().inNamespace("default").list().getItems().stream();
      say("fabric8, events", events.anyMatch(event -> "Started".equals(event.getReason())));
    }
  }

  // It refuses a whole list if one item lacks a key that the schema requires.
  static void official() throws Exception {
    var client = Config.defaultClient();
    var core = new CoreV1Api(client);
    var nodes = core.listNode().execute().getItems().stream();
    say("official, nodes", nodes.map(node -> node.getMetadata().getName()).toList());
    say("official, pods", core.listNamespacedPod("default").execute().getItems().size());
    var events = new EventsV1Api(client).listEventForAllNamespaces().execute().getItems().stream();
    say("official, events", events.anyMatch(event -> "Started".equals(event.getReason())));
  }

  static void say(String what, Object value) {
    System.out.println(what + ": " + value);
  }
}
