// Logs in with jetcd. See login.sh for the arguments.

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import java.io.File;
import java.util.concurrent.CompletableFuture;

public class Login {
  public static void main(String[] arguments) {
    // The client's threads would keep the process alive.
    try {
      run(arguments[0], new File(arguments[1]), arguments[2]);
      System.exit(0);
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  static void run(String address, File ca, String password) throws Exception {
    Client client =
        Client.builder()
            .endpoints("https://" + address)
            .authority(address)
            .sslContext(context -> context.trustManager(ca))
            .user(bytes("app"))
            .password(bytes(password))
            .build();
    long revision = client.getKVClient().put(bytes("java"), bytes("works")).get().getHeader().getRevision();
    var changes = new CompletableFuture<WatchResponse>();
    var fromThere = WatchOption.builder().withRevision(revision).build();
    client.getWatchClient().watch(bytes("java"), fromThere, Watch.listener(changes::complete));
    System.out.println(changes.get().getEvents().get(0).getKeyValue().getValue().toString(UTF_8));
  }
}
