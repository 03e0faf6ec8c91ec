// Replaces the adapter driver of zigbee-herdsman with a simulated coordinator. Load it with `node --import`.
// Everything above the driver is unmodified, and exchanges real Zigbee Cluster Library (ZCL) frames with it.
//
// The test controls the devices over HTTP: `GET /plug` returns whether the plug is on, and `POST /temperature` with a
// number of degrees Celsius makes the thermometer report it. zigbee2mqtt.py lists the devices.
import { EventEmitter } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

import { Zcl, Zdo } from "zigbee-herdsman";
import { Adapter } from "zigbee-herdsman/dist/adapter/adapter.js";

const CONTROL_PORT = 9000;
const COORDINATOR = "0x0000000000000001";
const PLUG_ADDRESS = 2;
const THERMOMETER_ADDRESS = 3;

/** @typedef {import("zigbee-herdsman/dist/adapter/events.js").ZclPayload} ZclPayload */

/**
 * Builds a frame from a device, as a driver passes it on.
 * @param {number} address
 * @param {number | string} cluster
 * @param {string} command
 * @param {Parameters<typeof Zcl.Frame.create>[7]} payload
 * @param {number} sequenceNumber
 * @returns {ZclPayload}
 */
function fromDevice(address, cluster, command, payload, sequenceNumber) {
  const [type, direction] = [Zcl.FrameType.GLOBAL, Zcl.Direction.SERVER_TO_CLIENT];
  const frame = Zcl.Frame.create(type, direction, true, undefined, sequenceNumber, command, cluster, payload, {});
  return {
    address,
    clusterID: frame.cluster.ID,
    header: frame.header,
    data: frame.toBuffer(),
    endpoint: 1,
    destinationEndpoint: 1,
    groupID: 0,
    linkquality: 200,
    wasBroadcast: false,
  };
}

class SimulatedCoordinator extends EventEmitter {
  hasZdoMessageOverhead = false;
  manufacturerID = 0;
  plugIsOn = false;
  #sequenceNumber = 0;

  async start() {
    return "resumed";
  }

  async stop() {}

  async permitJoin() {}

  async sendZclFrameToAll() {}

  async supportsBackup() {
    return false;
  }

  async getCoordinatorIEEE() {
    return COORDINATOR;
  }

  async getCoordinatorVersion() {
    return { type: "Simulated", meta: { revision: 1 } };
  }

  async getNetworkParameters() {
    return { panID: 0x1a62, extendedPanID: "0xdddddddddddddddd", channel: 11, nwkUpdateID: 0 };
  }

  /** Accepts the bind requests with which Zigbee2MQTT configures a device. */
  async sendZdo() {
    return [Zdo.Status.SUCCESS, undefined];
  }

  /**
   * Switches the plug, accepts requests for reports, and answers reads with "unsupported attribute".
   * @param {string} _ieeeAddress
   * @param {number} address
   * @param {number} _endpoint
   * @param {Zcl.Frame} frame
   */
  async sendZclFrameToEndpoint(_ieeeAddress, address, _endpoint, frame) {
    const { cluster, command, header } = frame;
    if (address === PLUG_ADDRESS && cluster.name === "genOnOff" && ["on", "off"].includes(command.name)) {
      this.plugIsOn = command.name === "on";
    }
    const sequenceNumber = header.transactionSequenceNumber;
    if (command.name === "read") {
      const requested = /** @type {{attrId: number}[]} */ (frame.payload);
      const records = requested.map(({ attrId }) => ({ attrId, status: Zcl.Status.UNSUPPORTED_ATTRIBUTE }));
      return fromDevice(address, cluster.ID, "readRsp", records, sequenceNumber);
    }
    if (command.name === "configReport") {
      return fromDevice(address, cluster.ID, "configReportRsp", [], sequenceNumber);
    }
    const success = { cmdId: command.ID, statusCode: Zcl.Status.SUCCESS };
    return fromDevice(address, cluster.ID, "defaultRsp", success, sequenceNumber);
  }

  /** @param {number} celsius */
  reportTemperature(celsius) {
    const attributes = [{ attrId: 0, dataType: Zcl.DataType.INT16, attrData: Math.round(celsius * 100) }];
    this.#sequenceNumber = (this.#sequenceNumber + 1) % 256;
    const cluster = "msTemperatureMeasurement";
    this.emit("zclPayload", fromDevice(THERMOMETER_ADDRESS, cluster, "report", attributes, this.#sequenceNumber));
  }
}

const coordinator = new SimulatedCoordinator();
Object.assign(Adapter, { create: async () => coordinator });

createServer(async (request, response) => {
  if (request.method === "POST" && request.url === "/temperature") {
    coordinator.reportTemperature(Number(await json(request)));
    response.end("null");
  } else if (request.method === "GET" && request.url === "/plug") {
    response.end(JSON.stringify(coordinator.plugIsOn));
  } else {
    response.writeHead(404).end();
  }
})
  .listen(CONTROL_PORT, "127.0.0.1")
  .unref();
