import com.hivemq.embedded.EmbeddedHiveMQ;
import java.nio.file.Files;
import java.nio.file.Path;

/** Runs HiveMQ Community Edition in the working directory. The argument is the MQTT port on loopback. */
public class Main {
    private static final String CONFIGURATION = """
        <?xml version="1.0"?>
        <hivemq>
          <listeners><tcp-listener><port>%s</port><bind-address>127.0.0.1</bind-address></tcp-listener></listeners>
          <mqtt><queued-messages><max-queue-size>1000000</max-queue-size></queued-messages></mqtt>
          <anonymous-usage-statistics><enabled>false</enabled></anonymous-usage-statistics>
          <persistence><mode>file</mode></persistence>
        </hivemq>
        """;

    public static void main(String[] arguments) throws Exception {
        Path configuration = directory("conf");
        Files.writeString(configuration.resolve("config.xml"), CONFIGURATION.formatted(arguments[0]));
        EmbeddedHiveMQ broker = EmbeddedHiveMQ.builder()
            .withConfigurationFolder(configuration)
            .withDataFolder(directory("data"))
            .withExtensionsFolder(directory("extensions"))
            .build();
        broker.start().join();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> broker.stop().join()));
        Thread.currentThread().join();
    }

    private static Path directory(String name) throws Exception {
        return Files.createDirectories(Path.of(name).toAbsolutePath());
    }
}
