import "./chat.jsx";
