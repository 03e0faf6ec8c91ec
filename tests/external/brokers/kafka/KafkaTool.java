// Prepares a Kafka cluster for tests/e2e/connectors/kafka.rs, and reads it back, with Kafka's own clients.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.Utils;

/** Usage: KafkaTool BROKER create PASSWORD, or KafkaTool BROKER read. */
public final class KafkaTool {
    private static final int PARTITIONS = 5;
    /** More than the number of connections that the sink keeps. */
    private static final int MANY_PARTITIONS = 320;

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", arguments[0], "default.api.timeout.ms", 170_000, "auto.offset.reset", "earliest");
        if (arguments[1].equals("create")) {
            create(config, arguments[2]);
        } else {
            read(config);
        }
    }

    /** Creates the SCRAM user and the topics. Broker 2 leads every partition of the topic "numbered". */
    private static void create(Map<String, Object> config, String password) throws Exception {
        try (Admin admin = Admin.create(config)) {
            for (var mechanism : List.of(ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)) {
                var user = new UserScramCredentialUpsertion("zwerm", new ScramCredentialInfo(mechanism, 4096), password);
                admin.alterUserScramCredentials(List.of(user)).all().get();
            }
            while (admin.describeCluster().nodes().get().size() < 2) {
                Thread.sleep(200);
            }
            Map<Integer, List<Integer>> replicas = new HashMap<>();
            for (int partition = 0; partition < PARTITIONS; partition++) {
                replicas.put(partition, List.of(2, 1));
            }
            var small = new NewTopic("site.a", Map.of(0, List.of(1))).configs(Map.of("max.message.bytes", "10000"));
            var other = new NewTopic("site.b", Map.of(0, List.of(1)));
            Map<Integer, List<Integer>> many = new HashMap<>();
            for (int partition = 0; partition < MANY_PARTITIONS; partition++) {
                many.put(partition, List.of(1));
            }
            admin.createTopics(List.of(new NewTopic("numbered", replicas), small, other, new NewTopic("wide", many))).all().get();
        }
    }

    /** Prints each record of each topic as a line of JSON. */
    private static void read(Map<String, Object> config) throws Exception {
        var json = new ObjectMapper();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            var topics = consumer.listTopics();
            List<TopicPartition> partitions = new ArrayList<>();
            topics.forEach((topic, all) -> all.forEach(one -> partitions.add(new TopicPartition(topic, one.partition()))));
            consumer.assign(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    Map<String, String> headers = new HashMap<>();
                    record.headers().forEach(one -> headers.put(one.key(), new String(one.value(), StandardCharsets.UTF_8)));
                    var all = topics.get(record.topic());
                    int hash = Utils.toPositive(Utils.murmur2(record.key().getBytes(StandardCharsets.UTF_8)));
                    var own = all.stream().filter(one -> one.partition() == record.partition()).findAny().orElseThrow();
                    System.out.println(json.writeValueAsString(Map.of(
                        "topic", record.topic(), "key", record.key(), "value", record.value(), "headers", headers,
                        "partition", record.partition(), "default_partition", hash % all.size(),
                        "leader", own.leader().id(), "leader_epoch", record.leaderEpoch().orElseThrow())));
                }
            }
        }
    }
}
